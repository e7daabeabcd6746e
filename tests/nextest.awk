# Prints nextest's configuration for a selection from the catalog, with the filters that the comments in the template ask for.
# usage: awk -f nextest.awk SELECTION .config/nextest.toml

function add(group) { names[group, $1] = names[group, $1] "|" $2 }

function filter(group,    binary, expression) {
    for (binary in binaries) {
        if ((group, binary) in names) expression = expression "(binary_id(=" binary ") & test(/^(" substr(names[group, binary], 2) ")$/)) | "
    }
    return "'" expression "none()'"
}

BEGIN { FS = "\t" }

NR == FNR {
    binaries[$1] = 1
    add("selected")
    add($3)
    add($4)
    need_count = split($5, needs, ",")
    for (i = 1; i <= need_count; i++) add("needs " needs[i])
    next
}

match($0, /'(all|none)\(\)' # tests: /) { $0 = substr($0, 1, RSTART - 1) filter(substr($0, RSTART + RLENGTH)) }

{ print }
