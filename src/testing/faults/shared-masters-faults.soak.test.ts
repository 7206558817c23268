/** Three real masters over a shared directory and a real ensemble, one fault after the other, under clients whose history must be linearizable. */

import { findS3Server } from "../processes/s3-server.ts";
import { hasZooKeeper } from "../processes/zookeeper-ensemble.ts";
import { testFaultScenario } from "./fault-scenario.ts";

const program = "shared-masters-faults.ts";
const skip = (await hasZooKeeper()) ? false : "zookeeper (Debian) is not installed";
const s3 = await findS3Server();

testFaultScenario(
  "processes",
  "masters over a shared store that are killed, frozen past their session, rolled and all killed lose nothing and serve nothing stale",
  { program, skip },
);
testFaultScenario(
  "zookeeper",
  "without ZooKeeper the primary goes on and no other one is made; slow, lossy, or cut off from one side it costs a moment at most",
  { program, skip },
);
testFaultScenario(
  "store",
  "a store that is full, read-only or gone for some of the masters or all costs time and nothing that was acknowledged",
  { program, skip },
);
testFaultScenario(
  "bucket",
  "a bucket that is slow, lossy, out of reach for one or standing still costs time and nothing that was acknowledged",
  { program: "bucket-masters-faults.ts", skip: "missing" in s3 ? s3.missing : skip },
);
testFaultScenario("sickness", "masters over a shared store go on with slow and hung disks, and serve nothing stale", {
  program,
  skip,
});
