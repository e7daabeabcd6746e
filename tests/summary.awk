# Prints what was skipped and why, and the closing count. Fails if a test did, or if the machine could run none.
# usage: awk -v total=NUMBER_OF_ALL_TESTS -f summary.awk COUNTS OBSTACLES   runner.sh writes both files.

FILENAME == ARGV[1] {
    passed += $2
    failed += $3
    if ($1 == "tests") ran += $2 + $3
    next
}

{
    impossible += $1
    obstacles = obstacles $0 "\n"
}

END {
    skipped = total - ran
    if (skipped > 0) printf "Skipped tests:\n%s", obstacles
    if (skipped > impossible) printf "%5d that this run does not select (docs/development.md has the tiers)\n", skipped - impossible
    if (impossible && ENVIRON["CI"] !~ /^(false|0)?$/) {
        print "CI is set, so the tests that this machine cannot run count as failed."
        failed += impossible
        skipped -= impossible
    }
    if (total > ran) print ""
    printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
    exit failed > 0 || (impossible && !passed)
}
