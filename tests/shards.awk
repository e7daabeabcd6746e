# Assigns each test to its shard, and fails unless that is exactly one.
# usage: awk -v longest=MINUTES -f shards.awk shards.txt CATALOG   Prints SHARD BINARY NAME core|nightly.

function fail(message) {
    print "tests/shards.txt: " message > "/dev/stderr"
    failed = 1
}

NR == FNR {
    if (/^#/) next
    first = 1
    if (/^[a-z]/) {
        shard = $1
        first = 3
        if (is_listed[shard]++) fail("the shard " shard " is listed twice")
        if ($2 !~ /^[0-9]+$/ || $2 > longest) fail("the shard " shard " needs an estimate of at most " longest " minutes")
    }
    for (i = first; i <= NF; i++) {
        if ($i in shard_of) fail($i " is in both " shard_of[$i] " and " shard)
        shard_of[$i] = shard
    }
    next
}

{
    split($0, columns, "\t")
    tier = columns[3]
    if (tier == "on request") next
    # nextest names a test target PACKAGE::TARGET, a library PACKAGE, and a program PACKAGE::bin/NAME.
    target = $1
    if (target != "checks" && (target ~ /\// || !sub(/.*::/, "", target))) target = "unit"
    module = target "::" $2
    while (!(module in shard_of) && sub(/::[^:]*$/, "", module)) continue
    if (module in shard_of) {
        is_used[module] = 1
        print shard_of[module], $1, $2, tier == "soak" ? "nightly" : "core"
    } else {
        fail(target "::" $2 " is in no shard: add its module to one")
    }
}

END {
    for (module in shard_of) if (!(module in is_used)) fail(module " has no test: remove it")
    exit failed
}
