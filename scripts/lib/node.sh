# Shell functions that build the binary, start a node on free ports, and count checks. Meant to be sourced.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
kvorum=${KVORUM:-$target/release/kvorum}
passed=0 failed=0
# Every Python environment runs the package from the checkout.
export PYTHONPATH=$root/scripts:$root/bench

# Builds the release binary, unless KVORUM names another one.
build_release() { [ -n "${KVORUM:-}" ] || (cd "$root" && cargo build --release --quiet); }

# python_environment NAME: installs scripts/requirements/NAME.txt in a virtual environment, and sets `python` to its
# interpreter.
python_environment() {
  local directory
  directory=$(realpath -m "$target/python/$1")
  python=$directory/bin/python
  mkdir -p "$directory" && (
    # Parallel stages can need the same environment.
    flock 9
    [ -x "$directory/bin/pip" ] || python3 -m venv "$directory" || exit 1
    "$python" -m pip install --quiet --disable-pip-version-check --requirement "$root/scripts/requirements/$1.txt"
  ) 9>"$directory/lock"
}

# run_scenarios DIRECTORY [--list | NAME…]: runs scenarios of scripts/kvtools/ci/DIRECTORY with `python`, and exits.
run_scenarios() { KVORUM=$kvorum exec "$python" -m kvtools.harness.scenarios "$root/scripts/kvtools/ci/$1" "${@:2}"; }

# alone COMMAND…: runs a command of a package manager, which parallel stages would otherwise disturb.
alone() { flock --close "${TMPDIR:-/tmp}/kvorum-install-$UID.lock" "$@"; }

# install_debian PACKAGE…: installs those of Debian's packages that are missing.
install_debian() {
  local package missing=()
  command -v dpkg-query >/dev/null || { echo "this system is not Debian, so these must be installed already: $*"; return; }
  for package in "$@"; do
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
  done
  [ ${#missing[@]} -eq 0 ] && return
  alone apt-get update -qq && alone env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# install_peer PACKAGE=VERSION [PROGRAM]: installs a program from conda-forge in $target/peers/PACKAGE, or exits.
install_peer() {
  local server=${1%=*}
  mkdir -p "$target/peers" && (
    # Parallel stages can need the same program.
    flock 9
    [ -x "$target/peers/$server/bin/${2:-$server}" ] && exit
    command -v micromamba >/dev/null || { echo "NOT RUN: micromamba is needed to install $server"; exit 77; }
    alone micromamba create --yes --quiet --prefix "$target/peers/$server" --channel conda-forge "$1" || exit 1
  ) 9>"$target/peers/$server.lock" || exit
}

# install_prometheus: unpacks Debian's package in $target/prometheus, or exits. Installing it would start a service.
install_prometheus() {
  mkdir -p "$target/prometheus" && (
    flock 9
    cd "$target/prometheus" || exit 1
    [ -x usr/bin/promtool ] && exit
    alone apt-get update -qq && alone apt-get download -qq prometheus 2>/dev/null || exit 1
    dpkg -x prometheus_*.deb . && rm prometheus_*.deb
  ) 9>"$target/prometheus/lock" || { echo "cannot get Debian's package prometheus"; exit 1; }
}

# require_network_namespaces: exits with 77 unless network namespaces and bridges can be created.
require_network_namespaces() {
  [ "$(id -u)" -eq 0 ] || { echo "NOT RUN: network namespaces and mounts need root"; exit 77; }
  install_debian iproute2 || exit 1
  local probe=kvprobe$$
  if ! { ip netns add "$probe" && ip link add "$probe" type bridge && ip link del "$probe" && ip netns del "$probe"; } 2>/tmp/"$probe"; then
    echo "NOT RUN: this machine cannot create network namespaces or bridges: $(cat /tmp/"$probe")"
    ip netns del "$probe" 2>/dev/null
    rm -f /tmp/"$probe"
    exit 77
  fi
  rm -f /tmp/"$probe"
}

# node_start DATA FLAG…: starts a node, and sets node_pid, resp_port, http_port and (with --resp-cluster)
# cluster_port from its startup output.
node_start() {
  local data=$1 lines
  shift
  lines=$(mktemp)
  "$kvorum" --data "$data" --resp 127.0.0.1:0 --http 127.0.0.1:0 "$@" >"$lines" &
  node_pid=$!
  # `tail --pid` exits when the node dies, so a failed start is detected at once.
  timeout 60 grep -q -m1 '^stop with' <(exec tail -n +1 -f --pid="$node_pid" "$lines" 2>/dev/null) || { echo "the node did not start"; cat "$lines"; return 1; }
  resp_port=$(sed -nE 's/^resp [^ ]*:([0-9]+).*/\1/p' "$lines")
  cluster_port=$(sed -nE 's/^resp-cluster [^ ]*:([0-9]+).*/\1/p' "$lines")
  http_port=$(sed -nE 's/^http [^ ]*:([0-9]+).*/\1/p' "$lines")
  rm -f "$lines"
}

# node_stop [SIGNAL]: signals the node and waits for it to exit.
node_stop() {
  kill -s "${1:-INT}" "$node_pid" 2>/dev/null
  wait "$node_pid" 2>/dev/null
  node_pid=""
}

# check NAME COMMAND…: runs the command and counts it as passed or failed.
check() {
  local name=$1
  shift
  if "$@"; then passed=$((passed + 1)); else failed=$((failed + 1)) && echo "FAILED: $name"; fi
}

# finish: prints the summary that CI parses. Fails if a check failed or none ran.
finish() {
  echo "checks: $passed passed, $failed failed"
  [ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
}

# install_old_glibc: installs the C library with which the packages are linked, and sets `sysroot` to its directory.
install_old_glibc() {
  local machine prefix
  machine=$(uname -m)
  prefix=$(realpath -m "$target/old-glibc")
  sysroot=$prefix/$machine-conda-linux-gnu/sysroot
  [ -d "$sysroot" ] && return
  command -v micromamba >/dev/null || { echo "micromamba is needed to install glibc 2.17"; return 1; }
  alone micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "sysroot_linux-${machine#x86_}=2.17" libgcc
}
