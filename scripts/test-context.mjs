/**
 * Preloaded into each test process by `test-runner.mjs`, to make promises cheaper under node:test.
 *
 * To attribute uncaught errors to tests, node:test tracks every promise with `createHook`, which takes a sixth of the
 * simulators' CPU time. V8's async context has the same information, so this module gives node:test a replacement for
 * `node:async_hooks`. If node:test ever loads it differently, tests become slower but stay correct.
 */

const hooks = process.getBuiltinModule("node:async_hooks");
const { AsyncLocalStorage, AsyncResource, createHook, executionAsyncId } = hooks;

const context = new AsyncLocalStorage();
/** Tests that have begun, with what has ended since the last one began. */
let begun = [];
let noteResource = () => {};
/** An error is being reported to node:test. */
let isError = false;
const onError = () => {
  isError = true;
};

/** Tests, suites and their hooks are of this class. */
class TestResource extends AsyncResource {
  constructor(type, options) {
    super(type, options);
    noteResource(this.asyncId(), type, this.triggerAsyncId(), this);
  }

  runInAsyncScope(run, self, ...args) {
    begun = [...begun.filter(isRunning), this];
    return super.runInAsyncScope(() => context.run(this, () => Reflect.apply(run, self, args)));
  }
}

/** What begins outside has no context, e.g. a connection that a server accepts. Its errors are those of the test that began last. */
function idOfTest() {
  const test = context.getStore() ?? (isError ? begun.findLast(isRunning) : undefined);
  isError = false;
  return test?.asyncId() ?? executionAsyncId();
}

function isRunning({ finished, hookType }) {
  return !finished && hookType === undefined;
}

hooks.AsyncResource = TestResource;
hooks.executionAsyncId = idOfTest;
hooks.createHook = ({ init }) => ({
  enable: () => {
    noteResource = init;
    // These listeners run before those of node:test, which are added next.
    for (const event of ["uncaughtException", "unhandledRejection"]) process.on(event, onError);
  },
  disable: () => {
    for (const event of ["uncaughtException", "unhandledRejection"]) process.off(event, onError);
  },
});
// With it all of its parts load.
process.getBuiltinModule("node:test");
Object.assign(hooks, { AsyncResource, createHook, executionAsyncId });
