/**
 * Container images for the test cluster, as archives that containerd imports. The Headpond image is either built from
 * deploy/Containerfile, or assembled in seconds from the same base and the same bundle.
 */

import { createHash } from "node:crypto";
import { createReadStream } from "node:fs";
import { copyFile, mkdir, mkdtemp, rm, stat, symlink, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pipeline } from "node:stream/promises";
import { checkout, run, runScript, toolsDirectory } from "./scripts.ts";

export const imageRepository = "localhost/headpond";

type Blob = { readonly digest: string; readonly size: number };
/** Without `file`, the archive omits the layer, and the node must have it already. */
type Layer = Blob & { readonly file?: string };

const baseLayerFile = join(toolsDirectory, "node-26.layer");
const environment = [
  "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
  "npm_config_cafile=/usr/local/etc/ca.crt",
];

/** The sandbox image of every pod. */
export async function writePauseImage(archive: string): Promise<void> {
  await withDirectory(archive, async (root) => {
    await mkdir(join(root, "files"));
    await copyFile(join(toolsDirectory, "bin/catatonit"), join(root, "files/catatonit"));
    await writeArchive(archive, "localhost/pause:1", [await layerOf(join(root, "files"))], ["/catatonit", "-P"]);
  });
}

/** The stand-in for `node:26-bookworm-slim`. */
export async function writeBaseImage(archive: string): Promise<void> {
  const layer = { ...(await blobOf(baseLayerFile)), file: baseLayerFile };
  await writeArchive(archive, "localhost/node:26", [layer], []);
}

/** Builds deploy/Containerfile, and returns the tag. `directory` is the cluster's. */
export async function buildImage(archive: string, directory: string): Promise<string> {
  const tag = `built-${Date.now()}`;
  await withDirectory(archive, async (root) => {
    await writeBaseImage(join(root, "base.tar"));
    await runScript(directory, "build", [checkout, join(root, "base.tar"), `${imageRepository}:${tag}`, archive]);
  });
  return tag;
}

/** Adds the bundled program to the base, which the nodes must have. Returns a tag that depends only on the content. */
export function assembleImage(archive: string, sources = checkout): Promise<string> {
  return withDirectory(archive, async (root) => {
    const files = join(root, "files");
    await run(process.execPath, [join(sources, "scripts/build.mjs"), "--standalone", join(files, "opt/headpond")]);
    await mkdir(join(files, "usr/local/bin"), { recursive: true });
    await symlink("/opt/headpond/bin/headpond", join(files, "usr/local/bin/headpond"));
    const layer = await layerOf(files);
    const tag = layer.digest.slice(-12);
    await writeArchive(archive, `${imageRepository}:${tag}`, [await blobOf(baseLayerFile), layer], ["headpond"]);
    return tag;
  });
}

async function layerOf(directory: string): Promise<Layer> {
  const file = `${directory}.tar`;
  const reproducible = ["--sort=name", "--mtime=@1", "--owner=0", "--group=0", "--numeric-owner"];
  await run("tar", ["-C", directory, ...reproducible, "-cf", file, "."]);
  return { ...(await blobOf(file)), file };
}

async function blobOf(file: string): Promise<Blob> {
  const hash = createHash("sha256");
  await pipeline(createReadStream(file, { highWaterMark: 1 << 20 }), hash);
  return { digest: `sha256:${hash.digest("hex")}`, size: (await stat(file)).size };
}

/** Writes an OCI image layout as a tar file. */
function writeArchive(archive: string, name: string, layers: readonly Layer[], entrypoint: string[]): Promise<void> {
  return withDirectory(archive, async (root) => {
    const pathOf = (digest: string): string => join(root, "blobs", digest.replace(":", "/"));
    const addDocument = async (kind: string, document: object): Promise<Blob & { mediaType: string }> => {
      const bytes = Buffer.from(JSON.stringify(document));
      const digest = `sha256:${createHash("sha256").update(bytes).digest("hex")}`;
      await writeFile(pathOf(digest), bytes);
      return { mediaType: `application/vnd.oci.image.${kind}.v1+json`, digest, size: bytes.length };
    };
    await mkdir(join(root, "blobs/sha256"), { recursive: true });
    for (const { digest, file } of layers) if (file !== undefined) await symlink(file, pathOf(digest));
    const config = await addDocument("config", {
      architecture: process.arch === "x64" ? "amd64" : process.arch,
      os: "linux",
      config: { Entrypoint: entrypoint, Env: environment },
      rootfs: { type: "layers", diff_ids: layers.map(({ digest }) => digest) },
      history: layers.map(() => ({})),
    });
    const manifest = await addDocument("manifest", {
      schemaVersion: 2,
      config,
      layers: layers.map(({ digest, size }) => ({ mediaType: "application/vnd.oci.image.layer.v1.tar", digest, size })),
    });
    const manifests = [{ ...manifest, annotations: { "io.containerd.image.name": name } }];
    await writeFile(join(root, "index.json"), JSON.stringify({ schemaVersion: 2, manifests }));
    await writeFile(join(root, "oci-layout"), JSON.stringify({ imageLayoutVersion: "1.0.0" }));
    await run("tar", ["-C", root, "--dereference", "-cf", archive, "oci-layout", "index.json", "blobs"]);
  });
}

/** Provides a temporary directory beside `archive`, inside the cluster's, so that a crash leaves nothing behind. */
async function withDirectory<T>(archive: string, use: (directory: string) => Promise<T>): Promise<T> {
  const directory = await mkdtemp(join(dirname(archive), "work-"));
  try {
    return await use(directory);
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}
