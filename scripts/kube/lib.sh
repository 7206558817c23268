# Functions shared by the scripts of the test cluster (docs/internals/testing.md). src/testing/kubernetes calls them.
# A "host" is a process tree with its own PID, mount, network, UTS, IPC and cgroup namespaces.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
dir=$(realpath -m "${KUBE_DIR:?the directory of the cluster}")
tools=$(realpath -m "${KUBE_TOOLS:?the directory of the programs}")
path=$tools/bin:/usr/sbin:/usr/bin:/sbin:/bin
controllers="cpu cpuacct cpuset memory devices freezer blkio pids systemd"
go="GOGC=400 GOMAXPROCS=1" # Twenty Go programs share the CPUs, so each collects less garbage and has no spinning threads.
control=10.200.0.1 # API server, DNS and router. Node N is 10.200.0.(10+N), and its pods are in 10.244.N.0/24.

fail() { echo "${0##*/}: $*" >&2; exit 1; }
kubectl() { "$dir/bin/kubectl" "$@"; }

await() { # await SECONDS WHAT COMMAND...
  local end=$((SECONDS + $1)) what=$2; shift 2
  until "$@" >/dev/null 2>&1; do ((SECONDS < end)) || fail "timed out waiting for $what; see $dir/*/*.log"; sleep 0.3; done
}

cgroup_of() { grep "^/sys/fs/cgroup/$1/" "$dir/cgroups"; }
join() { for c in $controllers; do echo $BASHPID >"$(cgroup_of "$c")/$1/cgroup.procs"; done; }

make_cgroup() { # A cpuset accepts no process until it has CPUs and memory nodes.
  mkdir -p "$1"
  for f in cpuset.cpus cpuset.mems; do [ ! -e "$1/$f" ] || cat "$1/../$f" >"$1/$f"; done
}

pid_of() { # Checks the cgroup too, because the pid may have been reused.
  local pid
  pid=$(cat "$dir/$1/pid" 2>/dev/null) && grep -qx "$pid" "$(cgroup_of pids)/$1/system/cgroup.procs" 2>/dev/null && echo "$pid"
}

on() { # on HOST COMMAND...: runs with a clean environment, without this machine's proxy or cloud settings.
  local pid; pid=$(pid_of "$1") || fail "$1 is not running"
  (join "$1/system"; shift; exec env -i PATH="$path" HOME=/run TMPDIR=/run nsenter -t "$pid" -m -n -u -i -p -C "$@")
}
daemon() { on "$1" env $go setsid -f "${@:2}" </dev/null >>"$dir/$1/$2.log" 2>&1; }

start_host() {
  local home=$dir/$1
  mkdir -p "$home"/{var/log,var/lib,mnt,mask}
  ln -sfn /run "$home/var/run"
  echo "nameserver $control" >"$home/resolv.conf"
  echo "127.0.0.1 localhost $1" >"$home/hosts"
  for c in $controllers; do make_cgroup "$(cgroup_of "$c")/$1"; make_cgroup "$(cgroup_of "$c")/$1/system"; done
  rm -f "$home/booted"
  (join "$1"; exec env -i PATH="$path" setsid -f unshare --pid --fork --mount --net --uts --ipc --cgroup --mount-proc \
    bash "$here/boot.sh" "$dir" "$1" $controllers) </dev/null >"$home/boot.log" 2>&1
  await 60 "the start of $1" test -e "$home/booted"
  cat "$(cgroup_of pids)/$1/system/cgroup.procs" >"$home/pid"
}

stop_host() { # Killing PID 1 ends all processes of the host, and with them its mounts and interfaces.
  local pid c
  # The cgroup, not the pid file: a start that was interrupted has not written one.
  for pid in $(cat "$(cgroup_of pids)/$1"/{,system/}cgroup.procs 2>/dev/null); do kill -KILL "$pid" 2>/dev/null || true; done
  for c in $controllers; do
    [ ! -d "$(cgroup_of "$c")/$1" ] || await 120 "the end of $1" find "$(cgroup_of "$c")/$1" -depth -type d -delete
  done
}

certificate() { # certificate NAME SUBJECT [ALTERNATIVE_NAMES]: also writes a kubeconfig that presents it.
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "$2" -CA "$dir/pki/ca.crt" -CAkey "$dir/pki/ca.key" \
    -addext basicConstraints=CA:FALSE ${3:+-addext "subjectAltName=$3"} -keyout "$dir/pki/$1.key" -out "$dir/pki/$1.crt" 2>/dev/null
  cat >"$dir/pki/$1.conf" <<END
---
{ apiVersion: v1, kind: Config, current-context: it, contexts: [{ name: it, context: { cluster: it, user: it } }],
  clusters: [{ name: it, cluster: { server: "https://$control:6443", certificate-authority: $dir/pki/ca.crt } }],
  users: [{ name: it, user: { client-certificate: $dir/pki/$1.crt, client-key: $dir/pki/$1.key } }] }
END
}
