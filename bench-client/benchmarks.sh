#!/usr/bin/env bash
# Runs the benchmarks of docs/benchmarks.md, which also says what to install first. Each part
# writes DIRECTORY/PART.txt. Run it as root on an idle machine, with DIRECTORY on a disk.
#
#   bench-client/benchmarks.sh DIRECTORY [PART…]     by default the parts of that page but `wide`, in 90 minutes
#
# Environment:
#   QUORATE_SERVER_BINARY  the server, with `quorate` beside it (default: the one in PATH)
#   BENCH_CLIENT           bench-client with `compare` (default: target/release/bench-client)
#   BENCH_MEASURE          the program of quorate-measure (default: target/debug/measure)
#   BENCH_POSTGRES         the URL of a database for DBOS in the part `steps`; needs `pip install dbos`
#   BENCH_RESTATE          where Restate's npm packages are (default: client/typescript)
# shellcheck disable=SC2317 # the parts are called by their names
set -euo pipefail

default_parts=(sustained three-nodes many-clients redis redis-loads tls slow-links sentinel restate python
    typescript results go apps old-cluster incidents threads memory finished-jobs backlog followers
    rate-limits listings beside-prefixes)
parts=("${default_parts[@]}" rust bursts celery prefer-leader steps full-node tenants callers history crowds
    heavy-writer worker-memory large-backlog wide)

fail() {
    echo "benchmarks.sh: $*" >&2
    exit 1
}

[ $# -gt 0 ] || fail "name a directory, and optionally some of these parts: ${parts[*]}"
results=$(realpath -m "$1")
shift
for part; do
    [[ " ${parts[*]} " == *" $part "* ]] || fail "there is no part '$part'; choose among: ${parts[*]}"
done
[ $# -gt 0 ] || set -- "${default_parts[@]}"
server=$(command -v "${QUORATE_SERVER_BINARY:-quorate-server}") ||
    fail "install quorate-server, or name it in QUORATE_SERVER_BINARY"
root=$(realpath "$(dirname "$0")/..") server=$(realpath "$server")
client=$(realpath -m "${BENCH_CLIENT:-$root/target/release/bench-client}")
measure=$(realpath -m "${BENCH_MEASURE:-$root/target/debug/measure}")
restate=$(realpath -m "${BENCH_RESTATE:-$root/client/typescript}")
export QUORATE_SERVER_BINARY=$server QUORATE_SERVER=$server TMPDIR=$results/tmp OWNER_PID=$$
mkdir -p "$TMPDIR"
cd "$root"

# --- Beside other systems ---

# sustained WORKLOAD OPTION…: also writes sustained-WORKLOAD.json and a diagram.
sustained() {
    "$client" sustained "$@" --protocol library --data-dir "$TMPDIR/systems" \
        --json "$results/sustained-$1.json" --svg "$results/sustained-$1.svg"
}

part_sustained() {
    sustained set --snapshots 1 --peers etcd
    sustained lock --rate 250 --seconds 60 --peers etcd
    sustained queue --value-size 1k --rate 200 --seconds 60 --peers nats
}

# compare NAME SECONDS ARGUMENT…: also writes NAME.json, which has each single run.
compare() {
    "$client" compare "${@:3}" --protocol library --runs 3 --seconds "$2" --warmup 0.5 \
        --data-dir "$TMPDIR/systems" --json "$results/$1.json"
}

part_three-nodes() {
    compare three-nodes 4 set-alone set lock lock-contended queue-cycle queue-flow \
        --connections 64 --peers etcd,nats,rabbitmq,redis,replication
    compare failover 2 failover set-shards
}

part_redis() {
    compare redis 2 get get-large get-cold script --peers redis
    compare one-node 2 set-alone set --nodes 1 --connections 64 --peers redis
}

part_redis-loads() {
    # GET comes first, while the cache has room.
    local loads=(redis-{get,session,mix,set,lock,limiter} --peers valkey)
    compare redis-loads 2 "${loads[@]}"
    compare redis-loads-follower 2 "${loads[@]}" --follower
}

part_wide() { "$client" wide --data-dir "$TMPDIR/systems" --json "$results/wide.json"; }

part_many-clients() { compare many-clients 2 set lock --clients 1024 --peers etcd,redis; }

part_tls() { compare tls 2 set get --tls --connections 64 --peers redis; }

part_bursts() { compare bursts 1 live live-patterns --peers redis; }

part_followers() {
    compare followers 5 follow --rate 2000 --peers etcd
    compare followers-full-load 2 follow --peers etcd
}

part_sentinel() {
    .ci/sentinel "$server" --benchmark quorate --kills 3 redis-py
    .ci/sentinel "$server" --benchmark redis --kills 3 redis-py
}

part_slow-links() {
    "$client" links --data-dir "$TMPDIR/systems"
    "$client" round-trips --data-dir "$TMPDIR/systems"
}

# --- Through the libraries ---

python() { python3 "client/python/benchmarks/$1.py" "$server" "${@:2}"; }

part_restate() {
    unshare -n sh -c 'ip link set lo up && exec "$@"' sh \
        node client/typescript/benchmarks/durable-steps.mjs "$server" --modules "$restate" --seconds 2
}

part_python() { python calls_and_jobs; }

part_apps() { python many_tasks; }

part_incidents() { python incidents; }

part_prefer-leader() { python prefer_leader; }

part_typescript() { node client/typescript/benchmarks/calls-and-jobs.mjs "$server"; }

part_results() { node client/typescript/benchmarks/results.mjs "$server" --rounds 3 --seconds 3; }

part_old-cluster() {
    node client/typescript/benchmarks/results.mjs "$server" --rounds 3 --seconds 3 --finished 10000000
}

part_go() { go -C client/go/benchmarks run . -server "$server" -parts locks,jobs -jobs 10000 -time 2s; }

rust() { cargo run --quiet --release --manifest-path client/benchmarks/Cargo.toml -- "$@"; }

part_rust() {
    local node redis
    go -C client/go/benchmarks build -o "$TMPDIR/taskworker" ./taskworker
    start quorate redis
    node=${addresses[$(leader)]}
    redis=$(awk '$1 == "redis" { print $2 }' "$TMPDIR/systems/running")
    rust compare "$node" "$redis" "$TMPDIR/taskworker"
    rust memory "$node"
}

part_celery() { python celery_transport; }

part_steps() {
    python durable_steps rate --jobs 600 ${BENCH_POSTGRES:+--postgres "$BENCH_POSTGRES"}
    python durable_steps wake-up
    python durable_steps spawns
}

part_full-node() { python full_node; }

part_tenants() {
    python tenant_shares --seconds 5
    python tenant_costs
}

part_callers() { python waiting_callers; }

# --- Quorate alone ---

part_finished-jobs() { "$measure" finished-jobs --programs "$(dirname "$server")"; }

part_history() { "$measure" history; }

part_crowds() { "$measure" crowds; }

# start SYSTEM…: sets `addresses` and `pids` to those of the first system. The nodes take their
# settings from QUORATE_* variables.
start() {
    local line
    bench-client/systems.sh stop "$TMPDIR/systems"
    bench-client/systems.sh start "$TMPDIR/systems" "$@"
    read -ra line <"$TMPDIR/systems/running"
    IFS=, read -ra addresses <<<"${line[1]}"
    IFS=, read -ra pids <<<"${line[2]}"
    for address in "${addresses[@]}"; do
        until [ "$(ask "$address" EXISTS ready)" = 0 ]; do sleep 0.1; done
    done
}

# ask ADDRESS WORD…
ask() { redis-cli -u "redis://$1" "${@:2}"; }

# Prints the index of the node that leads shard 0.
leader() { echo $(($(ask "${addresses[0]}" LEADER | head -n 1) - 1)); }

anonymous_bytes() { awk '/^RssAnon/ { print $2 * 1024 }' "/proc/$1/status"; }

# Prints the nanoseconds for which the event loop of each node has run.
loop_times() { for pid in "${pids[@]}"; do cut -d ' ' -f 1 "/proc/$pid/task/$pid/schedstat"; done; }

# loop_cost THREADS SHARDS: prints the time of the busiest event loop for one SET.
loop_cost() {
    local servers load before rate
    QUORATE_CLIENT_THREADS=$1 QUORATE_SHARDS=$2 start quorate
    servers=$(IFS=, && echo "${addresses[*]}")
    [ "$2" -gt 1 ] || servers=${addresses[$(leader)]}
    for load in "--clients 66" "--clients 6 --pipeline 64"; do
        before=$(loop_times)
        # shellcheck disable=SC2086 # a list of words
        rate=$("$client" set $load --protocol resp --servers "$servers" --runs 1 --warmup 0 --seconds 4 |
            awk -F '|' '/^\| *1 / { gsub(",", "", $3); print $3 }')
        paste <(echo "$before") <(loop_times) | awk -v rate="$rate" -v row="threads $1, shards $2, $load" \
            '$2 - $1 > most { most = $2 - $1 } END { printf "%s: %.1f µs\n", row, most / 1000 / (4 * rate) }'
    done
}

part_threads() {
    for shards in 1 3; do
        for threads in 1 4; do loop_cost "$threads" "$shards"; done
    done
}

part_heavy-writer() {
    local index once=(--runs 1 --warmup 1)
    start quorate
    index=$(leader)
    reads() { "$client" get --clients 8 --rate 2000 --servers "${addresses[$1 % 3]}" "${once[@]}" --seconds 4; }
    echo "no writer" && reads "$index"
    # In one database, both would use the same keys, and the reads would wait for the writes.
    "$client" set --clients 64 --url "quorate://${addresses[index]}/1" "${once[@]}" --seconds 12 \
        >"$TMPDIR/writer" &
    echo "on the leader" && reads "$index"
    echo "on a follower" && reads $((index + 1))
    wait $!
    cat "$TMPDIR/writer"
}

# on_leader WORKLOAD OPTION…: one run, with the CPU time of all nodes.
on_leader() {
    "$client" "$@" --protocol library --servers "${addresses[$(leader)]}" --pids "$(IFS=, && echo "${pids[*]}")" \
        --runs 1 --warmup 0.5 --seconds 2
}

part_rate-limits() {
    compare rate-limits 2 rate-limit --peers valkey
    start quorate
    for _ in 1 2 3; do
        on_leader get --keys 100 --clients 64
        on_leader rate-limit --keys 100 --burst 1 --clients 64
    done
}

part_listings() {
    local node revision database round TIMEFORMAT="first listing: %R s"
    start quorate
    node=${addresses[$(leader)]}
    seq -f "SET many/%04.0f $(printf %0128d 0)" 5000 | ask "$node" --pipe >/dev/null
    revision=$(ask "$node" GETPREFIX many/ | sed -n 2p)
    ask "$node" SET many/0001 "$(printf %0128d 1)" >/dev/null
    echo "bytes of all keys: $(ask "$node" GETPREFIX many/ | wc -c)"
    echo "bytes of a change: $(ask "$node" GETPREFIX many/ AFTER "$revision" WAIT 1s | wc -c)"

    seq -f "SET key:%012.0f 0123456789abcdef" 1000000 | ask "$node/2" --pipe >/dev/null
    for database in 1 2; do
        seq -f "SET config/%02.0f $(printf %0128d 0)" 20 | ask "$node/$database" --pipe >/dev/null
        ask "$node/$database" GETPREFIX config/ >/dev/null
    done
    echo "listing again, per second and in ms: mean, minimum, p50, p95, p99, maximum"
    for database in 1 2 1 2 1 2; do
        echo "database $database: $(redis-benchmark -u "redis://$node/$database" -c 1 -n 5000 --csv GETPREFIX config/ |
            tail -n 1)"
    done
    for round in 1 2 3; do
        echo "GET alone" && on_leader get --keys 1 --rate 200
        on_leader get --keys 1 --rate 200 >"$TMPDIR/bystander" &
        while kill -0 $! 2>/dev/null; do time ask "$node/2" GETPREFIX "new/$round/$RANDOM" >/dev/null; done
        echo "GET beside first listings" && cat "$TMPDIR/bystander"
    done
}

part_beside-prefixes() {
    for _ in 1 2 3; do
        start quorate
        echo "alone" && on_leader set --clients 16 --pipeline 16
        start quorate
        # At this rate, the prefixes change only once.
        "$client" follow --prefixes 1000 --clients 1001 --rate 1 --runs 1 --warmup 0 --seconds 8 \
            --servers "${addresses[$(leader)]}" >/dev/null &
        sleep 2
        echo "beside 1,000 prefixes" && on_leader set --clients 16 --pipeline 16
        wait $!
    done
}

# key_bytes SYSTEM [OPTION…]: prints the growth of the memory from one million keys to two.
key_bytes() {
    local sizes=() first
    BENCH_NODES=1 start "$1"
    for first in 1 1000001; do
        seq -f "SET key:%012.0f 0123456789abcdef ${*:2}" "$first" $((first + 999999)) |
            ask "${addresses[0]}" --pipe >/dev/null
        # A node frees its log after a snapshot, and its buffers after some seconds.
        [ "$1" != quorate ] || ask "${addresses[0]}" SNAPSHOT >/dev/null
        sleep 5
        sizes+=("$(anonymous_bytes "${pids[0]}")")
    done
    echo "$*: $(((sizes[1] - sizes[0]) / 1000000)) bytes for each of $(ask "${addresses[0]}" DBSIZE) keys"
}

part_memory() {
    for system in quorate redis-cache; do
        key_bytes "$system"
        key_bytes "$system" EX 3600
    done
    "$measure" lock-memory --locks 500000
    python tenant_memory
}

part_worker-memory() {
    python durable_steps memory --jobs 100000
    python calls_and_jobs --memory 300000
    node client/typescript/benchmarks/calls-and-jobs.mjs "$server" --memory --jobs 300000
    go -C client/go/benchmarks run . -server "$server" -parts memory -memory-jobs 300000
}

part_backlog() {
    local backlog
    for backlog in 0 1000000; do
        start quorate
        "$client" queue --clients 8 --value-size 1024 --backlog "$backlog" --seconds 4 --warmup 2 --runs 1 \
            --servers "${addresses[$(leader)]}"
    done
    echo "memory of the leader: $(($(anonymous_bytes "${pids[$(leader)]}") >> 20)) MiB"
}

part_large-backlog() {
    "$measure" lag --gib 1
    "$measure" by-id --thousands 3000
}

status=0
for part; do
    # The syncs of a part must not wait for what the last one has written.
    sync
    begun_at=$SECONDS
    # As a condition, the part would go on after an error.
    "part_$part" >"$results/$part.txt" 2>&1 &
    wait $! || { echo "benchmarks.sh: the part $part has failed: see $results/$part.txt" >&2 && status=1; }
    bench-client/systems.sh stop "$TMPDIR/systems"
    echo "$part: $((SECONDS - begun_at)) s"
done
exit $status
