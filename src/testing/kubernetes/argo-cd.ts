/** Argo CD's application controller and repository server beside the test cluster, with a local Git repository. */

import { once } from "node:events";
import { mkdir, mkdtemp, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { findCondaProgram } from "../processes/conda-program.ts";
import { eventually, type TestCluster } from "./cluster.ts";
import { installKind } from "./group-operator.ts";
import { createNamespace } from "./release.ts";
import { run } from "./scripts.ts";

const apiVersion = "argoproj.io/v1alpha1";

type Application = { readonly status?: { readonly sync?: { readonly status: string; readonly revision: string } } };

/** Each of `applications` deploys its directory to the namespace `team` with self-heal, and with the given sync options. */
export async function startArgoCd(cluster: TestCluster, applications: Readonly<Record<string, readonly string[]>>) {
  const [argocd, redis] = [
    await program("argocd", "argocd-cli=3.4.3"),
    await program("redis-server", "redis-server=8.8.0"),
  ];
  const home = await mkdtemp(join(cluster.directory, "argo-"));
  const repository = join(home, "repository");
  const git = (...args: string[]) =>
    run("git", ["-C", repository, "-c", "user.name=test", "-c", "user.email=test@example.com", ...args]);
  await mkdir(repository);
  await git("init", "--initial-branch=main");
  await createNamespace(cluster, "argocd");
  for (const kind of ["Application", "AppProject"]) await installKind(cluster, { apiVersion, kind });
  const labels = { "app.kubernetes.io/part-of": "argocd" };
  const destination = { server: "https://kubernetes.default.svc", namespace: "team" };
  const objects = [
    { apiVersion: "v1", kind: "ConfigMap", metadata: { name: "argocd-cm", labels } },
    {
      apiVersion: "v1",
      kind: "Secret",
      metadata: { name: "argocd-secret", labels },
      stringData: { "server.secretkey": "test" },
    },
    {
      apiVersion,
      kind: "AppProject",
      metadata: { name: "default" },
      spec: { sourceRepos: ["*"], destinations: [destination] },
    },
    ...Object.entries(applications).map(([name, syncOptions]) => ({
      apiVersion,
      kind: "Application",
      metadata: { name },
      spec: {
        project: "default",
        destination,
        source: { repoURL: `file://${repository}`, path: name, targetRevision: "main" },
        syncPolicy: { automated: { selfHeal: true }, syncOptions },
      },
    })),
  ];
  await cluster.apply(objects, "-n", "argocd");
  const variables = {
    HOME: home,
    TMPDIR: home,
    ARGOCD_FAKE_IN_CLUSTER: "true",
    ARGOCD_GPG_ENABLED: "false",
    ARGOCD_ASK_PASS_SOCK: join(home, "ask.sock"),
    ARGOCD_PLUGINSOCKFILEPATH: home,
  };
  const component = (name: string, ...args: string[]) =>
    cluster.startProgram(name, [argocd, "--redis=127.0.0.1:6379", ...args], { ...variables, ARGOCD_BINARY_NAME: name });
  const children = [
    cluster.startProgram("redis", [redis, "--bind", "127.0.0.1", "--save", "", "--dir", home], {}),
    component("argocd-repo-server", "--address=127.0.0.1", "--port=8181"),
    component("argocd-application-controller", "--repo-server=127.0.0.1:8181", "--namespace=argocd"),
  ];
  const ended = Promise.all(children.map((child) => once(child, "exit")));

  /** Has Argo CD compare again, and waits until it finds the cluster equal to the last commit. */
  const untilSynced = async (): Promise<void> => {
    const head = (await git("rev-parse", "HEAD")).trim();
    await eventually("all applications are in sync", async () => {
      await cluster.kubectl(
        "annotate",
        "applications",
        "--all",
        "-n",
        "argocd",
        "--overwrite",
        "argocd.argoproj.io/refresh=hard",
      );
      const { items } = await eventually("Argo CD has compared them", async () => {
        const list = await cluster.get<{ items: Application[] }>("applications", "-n", "argocd");
        return !JSON.stringify(list).includes("argocd.argoproj.io/refresh") && list;
      });
      return items.every(({ status }) => status?.sync?.status === "Synced" && status.sync.revision === head);
    });
  };
  return {
    untilSynced,
    /** Commits the manifest of each application. */
    push: async (manifests: Readonly<Record<string, object>>): Promise<void> => {
      for (const [name, manifest] of Object.entries(manifests)) {
        await mkdir(join(repository, name), { recursive: true });
        await writeFile(join(repository, name, "manifest.json"), JSON.stringify(manifest));
      }
      await git("add", ".");
      await git("commit", "--message=Change the manifests");
      await untilSynced();
    },
    [Symbol.asyncDispose]: async (): Promise<void> => {
      for (const { pid, exitCode } of children)
        if (pid !== undefined && exitCode === null) process.kill(-pid, "SIGKILL");
      await ended;
    },
  };
}

async function program(name: string, source: string): Promise<string> {
  const found = await findCondaProgram(name, source);
  if ("missing" in found) throw new Error(found.missing);
  return found.binary;
}
