/** `kubernetes credentials`: creates and renews the Secrets of a Helm release. */

import { HeadpondError } from "../../base/errors.ts";
import { dayMs, parseDurationMs } from "../../base/units.ts";
import { newSecretKey } from "../../io/crypto/seal.ts";
import type { WantedCertificate } from "../../kubernetes/credentials.ts";
import { type Commands, leaf } from "../core/command.ts";
import { drawToken } from "../security/new-tokens.ts";
import { kubernetesGroup } from "./group.ts";

export function addKubernetesCredentials({ program, signal }: Commands): void {
  leaf(
    kubernetesGroup(program),
    "credentials",
    "Create the cluster's Secrets, and renew its certificates",
    "headpond kubernetes credentials headpond --certificate master=headpond-master,headpond.headpond.svc",
    {
      details:
        "Creates NAME-admin (the first administrator's token), NAME-keys (the key that encrypts secrets), NAME-ca and NAME-ROLE-tls in the pod's namespace, unless they exist. Renews a certificate after two thirds of its lifetime.",
      isCluster: true,
    },
  )
    .argument("<name>", "Prefix of the Secrets' names")
    .option(
      "--certificate <role=names...>",
      "Certificate for master, worker or client, with comma-separated host names",
    )
    .option("--lifetime <duration>", "Lifetime of new certificates", "365d")
    .run(signal, async (context, flags, name: string) => {
      const wanted = {
        generated: {
          [`${name}-admin`]: () => ({ token: drawToken().secret }),
          [`${name}-keys`]: () => ({ "secrets.key": `${newSecretKey()}\n` }),
        },
        authority: `${name}-ca`,
        certificates: ((flags["certificate"] ?? []) as readonly string[]).map((text) => parseCertificate(name, text)),
        days: parseDurationMs(String(flags["lifetime"])) / dayMs,
      };
      const api = (await import("../../kubernetes/api.ts")).connectToKubernetes();
      const { secretStore, configMapStore } = await import("../../kubernetes/object-stores.ts");
      const { ensureCredentials } = await import("../../kubernetes/credentials.ts");
      const parts = { secrets: secretStore(api), configMaps: configMapStore(api), nowMs: context.clock.wallMs() };
      context.output.list(await ensureCredentials(wanted, parts), [
        { title: "SECRET", value: (row) => row.name },
        { title: "ACTION", value: (row) => row.action },
      ]);
    });
}

function parseCertificate(prefix: string, text: string): WantedCertificate {
  const [, role, names = ""] = /^(master|worker|client)=(.+)$/.exec(text) ?? [];
  if (role === undefined) {
    throw new HeadpondError("invalid", `--certificate ${text}: write master=NAMES, worker=NAMES or client=NAMES`);
  }
  return { secret: `${prefix}-${role}-tls`, use: role as WantedCertificate["use"], names: names.split(",") };
}
