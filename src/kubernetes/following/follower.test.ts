import assert from "node:assert/strict";
import { test } from "node:test";
import { FollowingWorld, prod, templateOf, versionCommit } from "../../testing/kubernetes/following-world.ts";
import { type Manifest, ownedBy, podSpecOf } from "../../testing/kubernetes/workload-objects.ts";

const labels = { "headpond.dev/follow": "true" };
const [v1, v2] = [versionCommit(1), versionCommit(2)];
const fixed = (commit: string) => ({ spec: podSpecOf({ m: { model: prod, commit, commitOf: prod } }) });

test("several models follow in one patch, and an edited name needs no second revision", async () => {
  const world = new FollowingWorld();
  const template = templateOf(`${prod}, acme/draft@prod`, [prod, "acme/draft@prod"]);
  const stack = world.add("Stack", { template });
  const first = world.createPod(stack, template);
  world.versions.set("acme/draft@prod", 7).set("acme/new@prod", 9);
  await world.pass();
  assert.deepEqual([world.reads(world.start(first)), world.writes], [[1, 7], 1]);
  world.versions.set(prod, 2);
  await world.pass();
  assert.deepEqual([world.reads(world.start(world.createPod(stack, template))), world.writes], [[2, 7], 2]);

  const { metadata, spec } = templateOf(`acme/new@prod,${prod}`, ["acme/new@prod", prod]);
  Object.assign(template, {
    spec,
    metadata: { annotations: { ...template.metadata?.annotations, ...metadata?.annotations } },
  });
  const edited = world.start(world.createPod(stack, template));
  await world.pass();
  assert.deepEqual([world.reads(world.start(edited)), world.writes], [[9, 2], 3]);
});

test("housekeeping in the store replaces no pod, also in a group that has mounted both commits", async () => {
  const world = new FollowingWorld();
  const template = templateOf(prod);
  const stack = world.add("Stack", { template });
  const first = world.createPod(stack, template, "g");
  await world.pass();
  world.start(first);
  world.equivalents = [v1, v2];
  world.versions.set(prod, 2);
  world.start(world.createPod(stack, template, "g"), 2);
  assert.deepEqual([await world.findings(), world.templateCommits.filter(Boolean)], ["", []]);
  world.versions.set(prod, 3);
  await world.pass();
  world.equivalents = [3, 4].map(versionCommit);
  world.versions.set(prod, 4);
  await world.pass();
  assert.deepEqual(world.templateCommits.filter(Boolean), [versionCommit(3)]);
});

test("equivalent commits stay one version after the alias has left them", async () => {
  for (const annotation of [prod, undefined]) {
    const world = new FollowingWorld();
    const template = templateOf(annotation);
    const stack = world.add("Stack", { template });
    const pods = [1, 2].map(() => world.createPod(stack, template, "g"));
    await world.pass();
    for (const [index, pod] of pods.entries()) world.start(pod, index + 1);
    world.equivalents = [v1, v2];
    world.versions.set(prod, 3);
    world.restart();
    assert.equal(await world.findings(), "");
  }
});

test("a labelled pod with two aliases of one model is replaced unless its leases prove both versions", async () => {
  const names = [prod, "acme/chat@canary"];
  const cases = [
    { mounted: [1, 7], now: [2, 7] },
    { mounted: [1, 7], now: [7, 7] },
    { mounted: [1, 7], now: [7, 1] },
    { mounted: [1, 1], now: [2, 1] },
    { mounted: [1, 1], now: [1, 1] },
  ];
  for (const { mounted, now } of cases) {
    const world = new FollowingWorld();
    const lead = (versions: number[]) => names.map((name, index) => world.versions.set(name, versions[index] ?? 0));
    const template = templateOf(undefined, names);
    const deployment = world.add("Deployment", { template }, { labels });
    lead(mounted);
    world.start(world.createPod(deployment, template));
    lead(now);
    assert.equal(await world.findings(), "");
    const isRight = mounted[0] === now[0];
    assert.equal(world.report.rows.find(({ alias }) => alias === "prod")?.readyPods, Number(isRight), `${now}`);
    assert.equal(world.templateCommits.some(Boolean), !isRight);
    world.pods = [];
    const next = world.createPod(deployment, template);
    await world.pass();
    assert.deepEqual([world.reads(world.start(next)), await world.findings()], [now, ""]);
    assert.deepEqual(
      world.report.rows.map(({ state }) => state),
      ["available", "available"],
    );
  }
});

test("a head that is recreated alone gets the version of its workers, and a new group that of its template", async () => {
  const world = new FollowingWorld();
  const [head, worker] = [templateOf(prod), templateOf(prod)];
  const stack = world.add("Stack", { head, workers: [worker] });
  const create = async (...templates: (typeof head)[]) => {
    for (const template of templates) world.start(world.createPod(stack, template, "g"));
    await world.pass();
    return world.pods.flatMap((pod) => world.reads(world.start(pod)));
  };
  await create(head, worker);
  world.versions.set(prod, 2);
  await world.pass();
  world.pods.shift();
  assert.deepEqual(await create(head), [1, 1]);
  assert.partialDeepStrictEqual(world.report.rows, [{ commit: v2, otherPods: 2 }]);
  world.pods = [];
  assert.deepEqual(await create(worker, head), [2, 2]);
});

test("a workload whose label was removed under 0.10.0 stays on its commit, and is reported", async () => {
  const world = new FollowingWorld();
  const template = templateOf(prod, []);
  Object.assign(template.metadata?.annotations ?? {}, { "headpond.dev/commit": v1 });
  world.versions.set(prod, 2);
  world.start(world.createPod(world.add("Deployment", { template }), template));
  assert.match(await world.findings(), /^workload-frozen .* remove headpond.dev\/commit/);
  assert.equal(world.writes, 0);
});

test("adding the label replaces pods only if their leases show another version", async () => {
  for (const [version, expected] of [
    [2, undefined],
    [1, v2],
  ] as const) {
    const world = new FollowingWorld();
    const template = templateOf(undefined);
    world.versions.set(prod, 2);
    world.start(world.createPod(world.add("Deployment", { template }, { labels }), template), version);
    await world.pass();
    assert.deepEqual(world.templateCommits, [expected]);
  }
});

test("a workload of 0.10.0 keeps its template and its deadline, and can change from the label to the annotation", async () => {
  const world = new FollowingWorld();
  const progress = JSON.stringify({ [`/models/${prod}`]: { commit: v1.slice(0, 12), sinceMs: 0, readyPods: 0 } });
  const template = fixed(v1);
  const { metadata } = world.add(
    "Deployment",
    { template },
    { labels, annotations: { "headpond.dev/progress": progress } },
  );
  await world.pass();
  assert.deepEqual([template, metadata.annotations, world.report.rows[0]?.state], [fixed(v1), {}, "failed"]);
  metadata.labels = {};
  assert.equal(await world.findings(1000), "", "a finding must last");
  assert.match(
    await world.findings(),
    /^workload-frozen Deployment\/team\/chat: .*Add `headpond.dev\/model: acme\/chat@prod`/,
  );
  Object.assign(template, { metadata: templateOf(prod).metadata });
  assert.deepEqual([await world.findings(), world.writes], ["", 1]);
  world.versions.set(prod, 2);
  await world.pass();
  assert.deepEqual(world.templateCommits, [v2, v2]);
});

test("a template that passes the commit to its engine gets it at once", async () => {
  const world = new FollowingWorld();
  const env = [{ valueFrom: { fieldRef: { fieldPath: "metadata.annotations['headpond.dev/commit']" } } }];
  const template = { ...templateOf(prod), spec: { containers: [{ env }] } };
  world.add("Deployment", { template });
  await world.pass();
  assert.equal(template.metadata?.annotations?.["headpond.dev/commit"], v1);
});

test("only the topmost owner is patched, also through a pod that owns its group", async () => {
  const world = new FollowingWorld();
  const stack = world.add("Stack", { template: templateOf(prod) }, { labels });
  const leader = { apiVersion: "v1", kind: "Pod", ...world.createPod(stack, {}) } as Manifest;
  const template = templateOf(prod);
  world.createPod(
    world.add("StatefulSet", { template, replicas: 3 }, { labels, ownerReferences: ownedBy(leader) }),
    template,
  );
  await world.pass();
  world.versions.set(prod, 2);
  assert.deepEqual([await world.findings(), world.templateCommits, template], ["", [v2, undefined], templateOf(prod)]);
  assert.deepEqual(
    world.report.rows.map((row) => [row.workload, row.wantedPods, row.otherPods]),
    [["Stack/team/chat", 3, 1]],
  );
});

test("a reverted patch is written three times, also across restarts, then once for a new version, and again on request", async () => {
  const world = new FollowingWorld();
  const spec = { template: templateOf(prod) };
  const { metadata } = world.add("Stack", spec);
  await world.pass();
  for (const [version, writes] of [
    [2, 3],
    [3, 4],
  ] as const) {
    world.versions.set(prod, version);
    for (let i = 0; i < 6; i++) {
      world.restart();
      await world.pass();
      await world.pass();
      spec.template = templateOf(prod);
    }
    assert.equal(world.writes, writes);
  }
  assert.match(await world.findings(), /reverted its commit 3 times.*stack.example.com\/chat headpond.dev\/retry=/);
  assert.equal(world.report.rows[0]?.failure, "cannot-follow");
  metadata.annotations = { "headpond.dev/retry": "1" };
  assert.deepEqual([await world.findings(), world.templateCommits[0]], ["", versionCommit(3)]);
});

test("a commit that is undone once a day is always restored", async () => {
  const world = new FollowingWorld();
  const spec = { template: fixed(v1) };
  world.add("Deployment", spec, { labels });
  for (let day = 0; day < 5; day++) {
    spec.template = fixed(v2);
    assert.deepEqual([await world.findings(86_400_000), world.templateCommits], ["", [v1]]);
  }
});

test("a workload that asks to follow and cannot is told what to change, and its pods start", async () => {
  const [annotated, plain, misspelled] = [templateOf(prod), templateOf(undefined), templateOf(prod, ["acme/chat"])];
  const edited = templateOf(prod, ["acme/other@prod"]);
  const cases = [
    ["Unlisted", {}, {}, [annotated], /kind Unlisted.example.com.*controller.workloadKinds/],
    [
      "Stack",
      { template: plain },
      { labels },
      [plain],
      /works only on a Deployment.*Add `headpond.dev\/model: acme\/chat@prod`/,
    ],
    ["Stack", { workers: [annotated] }, {}, [annotated], /only within a list.*head/],
    [
      "Stack",
      { head: annotated, workers: [plain] },
      {},
      [annotated, plain],
      /without the annotation.*all its pod templates/,
    ],
    ["Stack", {}, {}, [annotated], /no such annotation itself/],
    ["Deployment", { template: plain }, { ...annotated.metadata }, [plain], /only in its own annotations.*Move/],
    ["Deployment", { template: misspelled }, {}, [misspelled], /its volume names acme\/chat\./],
    ["Deployment", { template: edited }, {}, [edited], /its volume names acme\/other@prod\./],
  ] as const;
  for (const [kind, spec, metadata, templates, expected] of cases) {
    const world = new FollowingWorld();
    const owner = world.add(kind, spec, metadata);
    const pods = templates.map((template) => world.createPod(owner, template, "a"));
    assert.match(await world.findings(), new RegExp(`^workload-cannot-follow .*${expected.source}.*$`));
    for (const pod of pods) assert.deepEqual(world.reads(world.start(pod)), [1]);
  }
});

test("an operator that copies its own annotations to its pods follows by those", async () => {
  const world = new FollowingWorld();
  const stack = world.add("Stack", {}, { ...templateOf(prod).metadata });
  world.createPod(stack, templateOf(prod));
  await world.pass();
  world.versions.set(prod, 2);
  assert.deepEqual([await world.findings(), stack.metadata.annotations?.["headpond.dev/commit"]], ["", v2]);
});

test("leases reveal two versions in a group, even where following is off, but two groups may differ", async () => {
  const world = new FollowingWorld();
  world.restart(false);
  const [owner, template] = [world.add("Unlisted", {}), templateOf(undefined)];
  world.start(world.createPod(owner, template, "a"), 1);
  world.start(world.createPod(owner, template, "b"), 2);
  assert.equal(await world.findings(), "");
  world.start(world.createPod(owner, template, "a"), 2);
  assert.match(
    await world.findings(),
    /^workload-versions .*team\/p1 has 1a+, and pod team\/p3 has 2a+\. Delete all pods of that group/,
  );
  world.createPod(owner, templateOf(prod));
  assert.match(await world.findings(), /following is off.*controller.followAliases=true/);
  assert.equal(world.writes, 0);
});

test("a rank whose lease contradicts its annotation is not available, and does not count against the version", async () => {
  const world = new FollowingWorld();
  const pod = world.createPod(world.add("Deployment", { template: templateOf(prod) }), templateOf(prod), "g");
  await world.pass();
  world.start(pod, 2);
  world.start(world.createPod(world.workloads?.[0] ?? assert.fail(), templateOf(prod)), 1);
  assert.match(await world.findings(), /^workload-versions .*has mounted commit 2a+ of acme\/chat@prod instead of 1a+/);
  assert.partialDeepStrictEqual(world.report.rows, [{ readyPods: 1, otherPods: 1, failure: "cannot-follow" }]);
});

test("a pod gets its commit while the masters are down, and a kind that cannot be listed keeps its rows", async () => {
  const world = new FollowingWorld();
  const stack = world.add("Stack", { template: templateOf(prod) });
  await world.pass();
  world.areMastersDown = true;
  const pod = world.createPod(stack, templateOf(prod));
  await world.pass();
  assert.deepEqual(world.reads(world.start(pod)), [1]);
  Object.assign(world, { areMastersDown: false, workloads: [] }).kinds.set("Stack.example.com", false);
  world.restart();
  assert.deepEqual([await world.findings(), world.report.incomplete], ["", ["Stack/team/chat"]]);
});

test("a recreated workload starts on the present version, not on that of its namesake's record", async () => {
  const world = new FollowingWorld();
  world.add("Deployment", { template: templateOf(prod) });
  await world.pass();
  world.versions.set(prod, 2);
  world.workloads = [];
  const pod = world.createPod(world.add("Deployment", { template: templateOf(prod) }), templateOf(prod));
  await world.pass();
  assert.deepEqual([world.reads(world.start(pod)), world.templateCommits.filter(Boolean)], [[2], []]);
});

test("an undo that only removes the commit gets one event that points to headpond rollback", async () => {
  const world = new FollowingWorld();
  const spec = { template: templateOf(prod) };
  const deployment = world.add("Deployment", spec);
  await world.pass();
  world.versions.set(prod, 2);
  await world.pass();
  world.start(world.createPod(deployment, spec.template));
  await world.findings();
  await world.pass();
  const warnings = () => world.events.filter((event) => event.startsWith("ModelCommitRestored"));
  assert.deepEqual(warnings(), []);
  spec.template = templateOf(prod);
  world.restart();
  await world.findings();
  assert.deepEqual([warnings().length, world.templateCommits.filter(Boolean)], [1, []]);
  assert.match(
    warnings()[0] ?? "",
    /rollout undo .* still get 2a+; to go back, run: headpond rollback acme\/chat@prod/,
  );
});

test("the controller's own removal of a commit, after a rollback, is not taken for an undo", async () => {
  const world = new FollowingWorld();
  const pod = world.createPod(world.add("Deployment", { template: templateOf(prod) }), templateOf(prod));
  for (const version of [1, 2, 1]) {
    world.versions.set(prod, version);
    await world.findings();
    world.start(pod);
  }
  assert.deepEqual(world.templateCommits.filter(Boolean), []);
  assert.doesNotMatch(world.events.join(), /ModelCommitRestored/);
});
