import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { formatAddress } from "../base/address.ts";
import { NodeClock } from "../io/node-clock.ts";
import { createLogger } from "../io/pino-logger.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { issue, makeAuthority } from "../io/tls/authority.ts";
import { MutualTls } from "../io/tls/mutual-tls.ts";
import { masterService } from "../rpc/master-service.ts";
import { TestMaster } from "../testing/fixtures/master.ts";
import { temporaryDirectory } from "../testing/fixtures/temporary-directory.ts";
import { CertificateRenewal, certificateSigner } from "./certificate-renewal.ts";

class ShiftedClock extends NodeClock {
  aheadMs = 0;

  override wallMs(): number {
    return super.wallMs() + this.aheadMs;
  }
}

const dayMs = 86_400_000;

/** A master without the CA key, and a joined worker whose certificate is `ageDays` into its 30 days. */
async function start(context: TestContext, ageDays: number) {
  const directory = temporaryDirectory("renewal");
  const [ca, certificate] = [join(directory, "ca.pem"), join(directory, "machine.pem")];
  const [clock, masterClock] = [new ShiftedClock(), new ShiftedClock()];
  const nowMs = clock.wallMs();
  const authority = await makeAuthority("test", nowMs - 40 * dayMs, 400);
  writeFileSync(ca, authority.certificate);
  const own = await issue(authority, { names: ["127.0.0.1"], use: "master", nowMs, days: 30 });
  const masterTls = new MutualTls({ ca, ...own, clock: masterClock });
  const signCertificate = certificateSigner({ "tls.caKey": undefined }, masterTls);
  const master = await TestMaster.start({ tls: masterTls, signCertificate });
  context.after(() => master.close());
  const issued = await issue(authority, { names: ["gpu-1"], use: "worker", nowMs: nowMs - ageDays * dayMs, days: 30 });
  writeFileSync(certificate, issued.certificate);
  const tls = new MutualTls({ ca, certificate, key: issued.key, clock });
  const log: string[] = [];
  const renewal = new CertificateRenewal({
    tls,
    clock,
    network: new TcpNetwork({ tls }),
    logger: createLogger({ level: "warn", write: (line) => log.push(line) }),
    masters: [formatAddress(master.master.rpcAddress)],
  });
  const addKey = (): void => writeFileSync(join(directory, "ca.key"), authority.key);
  const stored = (): X509Certificate => new X509Certificate(readFileSync(certificate));
  return { master, masterClock, clock, tls, renewal, log, addKey, stored };
}

test("a joined node renews its certificate after two thirds of its lifetime, and not before", async (context) => {
  for (const [ageDays, leftDays] of [
    [19, 11],
    [21, 30],
  ] as const) {
    const { renewal, addKey, stored, tls, log, clock } = await start(context, ageDays);
    addKey();
    await renewal.check();
    assert.equal(Math.round((stored().validToDate.getTime() - clock.wallMs()) / dayMs), leftDays);
    assert.equal(tls.identity().expiresMs, stored().validToDate.getTime());
    assert.deepEqual([tls.identity().holder.limitedTo, tls.problem(), log], ["worker", undefined, []]);
  }
});

test("without a CA key, the node warns at once, reports a problem when renewal is due, and recovers", async (context) => {
  const { renewal, addKey, tls, log, clock } = await start(context, 1);
  await renewal.check();
  assert.match(log.join(), /has no CA key.*give a master the CA key \(tls\.caKey\)/);
  assert.equal(tls.problem(), undefined);
  clock.aheadMs = 20 * dayMs;
  await renewal.check();
  assert.match(tls.problem() ?? "", /expires at .*automatic renewal fails/);
  addKey();
  clock.aheadMs += dayMs / 24;
  await renewal.check();
  assert.equal(tls.problem(), undefined);
});

test("an expired certificate is an error in the log, once", async (context) => {
  const { renewal, log } = await start(context, 31);
  await renewal.check();
  await renewal.check();
  assert.equal(log.length, 1);
  assert.match(log.join(), /"level":"error".*certificate expired at .*certs invite/);
});

test("a master reports its certificate in the status before it expires, and is not ready afterwards", async (context) => {
  const { master, masterClock } = await start(context, 1);
  masterClock.aheadMs = 29 * dayMs;
  const { masters } = await master.client.call(masterService.methods.clusterStatus, {});
  assert.match(masters[0]?.problems?.join() ?? "", /certificate expires at/);
  assert.equal((await fetch(`${master.http}/readyz`)).status, 200);
  masterClock.aheadMs = 31 * dayMs;
  const response = await fetch(`${master.http}/readyz`);
  assert.equal(response.status, 503);
  assert.match(await response.text(), /certificate expired at/);
});
