// Makes changes through Alluxio's own Java client, for bench/lib/driver.ts, which describes the command "load". The others:
//   leader                      host:port of the master that serves, or "none"
//   prepare MODELS DIRECTORIES  ok           creates their directories
//   workers MS                  COUNT        waits that long for the first worker
//   kill PID THREADS MODELS     MS FAILED    from kill -9 under load to the first acknowledged change that began after it
// The addresses of the masters come as system properties (-Dalluxio.master.rpc.addresses=...).

import alluxio.AlluxioURI;
import alluxio.ClientContext;
import alluxio.client.file.FileOutStream;
import alluxio.client.file.FileSystem;
import alluxio.client.file.FileSystemContext;
import alluxio.conf.Configuration;
import alluxio.conf.InstancedConfiguration;
import alluxio.conf.PropertyKey;
import alluxio.conf.Source;
import alluxio.grpc.CreateDirectoryPOptions;
import alluxio.grpc.CreateFilePOptions;
import alluxio.grpc.SetAttributePOptions;
import alluxio.grpc.WritePType;
import alluxio.master.MasterInquireClient;
import alluxio.security.user.ServerUserState;

import com.google.protobuf.ByteString;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;

public final class Driver {
  private static final int CLIENTS = 8;
  private static final CreateDirectoryPOptions DIRECTORY = CreateDirectoryPOptions.newBuilder()
      .setWriteType(WritePType.THROUGH).setRecursive(true).build();
  /** Of the write types that reach the store before they return, the one with less work. */
  private static final CreateFilePOptions FILE = CreateFilePOptions.newBuilder().setWriteType(WritePType.THROUGH).build();
  private static final FileSystem[] clients = new FileSystem[CLIENTS];
  private static final AtomicInteger counter = new AtomicInteger();

  private interface Change {
    void make(FileSystem client) throws Exception;
  }

  public static void main(String[] args) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
    BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = commands.readLine()) != null;) {
      String[] words = line.split(" ");
      int[] n = Arrays.stream(words).filter(word -> word.matches("[0-9]+")).mapToInt(Integer::parseInt).toArray();
      System.out.println(switch (words[0]) {
        case "leader" -> leader();
        case "prepare" -> prepare(n[0], n[1]);
        case "workers" -> workers(n[0]);
        case "load" -> load(words[1].equals("alias") ? alias(n[2]) : file(n[3], new byte[n[4]]), n[0], n[1]);
        case "kill" -> kill(n[0], n[1], alias(n[2]));
        default -> throw new IllegalArgumentException(line);
      });
    }
    Runtime.getRuntime().halt(0);
  }

  private static void fail(Throwable error) {
    System.err.println(error);
    Runtime.getRuntime().halt(1);
  }

  private static InstancedConfiguration configuration() {
    InstancedConfiguration configuration = Configuration.copyGlobal();
    // What has nothing to do with the masters' speed is off, and waiting between attempts is short: the servers are measured.
    configuration.set(PropertyKey.USER_METRICS_COLLECTION_ENABLED, false, Source.RUNTIME);
    configuration.set(PropertyKey.USER_CONF_CLUSTER_DEFAULT_ENABLED, false, Source.RUNTIME);
    configuration.set(PropertyKey.USER_FILE_MASTER_CLIENT_POOL_SIZE_MAX, 1024, Source.RUNTIME);
    configuration.set(PropertyKey.USER_RPC_RETRY_MAX_SLEEP_MS,
        PropertyKey.USER_RPC_RETRY_MAX_SLEEP_MS.parseValue("100ms"), Source.RUNTIME);
    return configuration;
  }

  private static FileSystem client() {
    return FileSystem.Factory.create(FileSystemContext.create(ClientContext.create(configuration())));
  }

  /** A real request first: a master that starts is an address, too. */
  private static String leader() {
    try (FileSystem client = client()) {
      client.getStatus(new AlluxioURI("/"));
      return MasterInquireClient.Factory.create(configuration(), ServerUserState.global()).getPrimaryRpcAddress().toString();
    } catch (Exception error) {
      return "none";
    }
  }

  private static String prepare(int models, int directories) throws Exception {
    Arrays.setAll(clients, i -> client());
    for (int i = 0; i < models; i++) clients[0].createDirectory(new AlluxioURI("/models/m" + i), DIRECTORY);
    for (int i = 0; i < directories; i++) clients[0].createDirectory(new AlluxioURI("/files/d" + i), DIRECTORY);
    return "ok";
  }

  private static int workers(long ms) throws Exception {
    for (long end = System.currentTimeMillis() + ms; ; Thread.sleep(500)) {
      try (FileSystemContext context = FileSystemContext.create(ClientContext.create(configuration()))) {
        int count = context.getCachedWorkers().size();
        if (count > 0 || System.currentTimeMillis() > end) return count;
      }
    }
  }

  private static Change alias(int models) {
    return client -> {
      int i = counter.getAndIncrement();
      String model = "/models/m" + i % models;
      ByteString target = ByteString.copyFromUtf8(model + "/v" + (1 + i / models % 2));
      client.setAttribute(new AlluxioURI(model), SetAttributePOptions.newBuilder().putXattr("user.prod", target).build());
    };
  }

  private static Change file(int directories, byte[] content) {
    return client -> {
      int i = counter.getAndIncrement();
      try (FileOutStream out = client.createFile(new AlluxioURI("/files/d" + i % directories + "/f" + i), FILE)) {
        out.write(content);
      }
    };
  }

  private static String load(Change change, int count, long ms) throws Exception {
    long start = System.nanoTime();
    long[][] latencies = new long[count][];
    Thread[] threads = new Thread[count];
    Arrays.setAll(threads, thread -> new Thread(() -> {
      long[] mine = new long[256];
      int n = 0;
      for (long began; (began = System.nanoTime()) < start + ms * 1_000_000;) {
        try {
          change.make(clients[thread % CLIENTS]);
        } catch (Exception error) {
          fail(error);
        }
        if (n == mine.length) mine = Arrays.copyOf(mine, 2 * n);
        mine[n++] = System.nanoTime() - began;
      }
      latencies[thread] = Arrays.copyOf(mine, n);
    }));
    for (Thread thread : threads) thread.start();
    for (Thread thread : threads) thread.join();
    long elapsed = System.nanoTime() - start;
    long[] all = Arrays.stream(latencies).flatMapToLong(Arrays::stream).sorted().toArray();
    return all.length + " " + elapsed / 1000 + " " + all[all.length / 2] / 1000;
  }

  private static String kill(long pid, int count, Change change) throws Exception {
    AtomicLong struckMs = new AtomicLong(Long.MAX_VALUE);
    AtomicInteger failed = new AtomicInteger();
    CompletableFuture<Long> outageMs = new CompletableFuture<>();
    Thread[] threads = new Thread[count];
    Arrays.setAll(threads, thread -> new Thread(() -> {
      while (!outageMs.isDone()) {
        long began = System.currentTimeMillis();
        try {
          change.make(clients[thread % CLIENTS]);
          long sinceMs = System.currentTimeMillis() - struckMs.get();
          // A change that began before the fault may have been acknowledged before it, with a late response.
          if (began > struckMs.get() || sinceMs > 1000) outageMs.complete(sinceMs);
        } catch (Exception error) {
          if (began > struckMs.get()) failed.incrementAndGet();
          LockSupport.parkNanos(20_000_000);
        }
      }
    }));
    for (Thread thread : threads) thread.start();
    Thread.sleep(2000);
    ProcessHandle.of(pid).orElseThrow().destroyForcibly();
    struckMs.set(System.currentTimeMillis());
    long ms = outageMs.get(2, TimeUnit.MINUTES);
    for (Thread thread : threads) thread.join();
    return ms + " " + failed.get();
  }
}
