# The report of scripts/coverage.sh. Reads the limits and then LCOV files, prints a table of the files in core/, and
# writes their unexecuted lines to the file `listing`. Exits with 1 if a limit is violated.

NR == FNR {
    if ($1 == "unexecuted-max") unexecuted_max = $2
    if ($1 == "percent-min") percent_min = $2
    if ($1 ~ /^core\//) matches[$1] = 0
    next
}

/^SF:/ {
    file = substr($0, length("SF:" root) + 1)
    is_product = file ~ /^core\/([a-z]+\/)?src\// && file !~ /^core\/testkit\//
    if (is_product && !(file in is_known)) files[++file_count] = file
    is_known[file] = 1
}

/^DA:/ && is_product {
    split(substr($0, 4), field, ",")
    executions[file, field[1]] += field[2]
}

# Sets `lines` and `unexecuted` to the counts of `file`, and lists its unexecuted lines.
function count(file,    number, previous, text) {
    lines = unexecuted = 0
    while ((getline text < (root file)) > 0) {
        if (!((file, ++number) in executions)) continue
        lines++
        if (executions[file, number] > 0) continue
        if (number != previous + 1) print "" > listing
        print file ":" number ":" text > listing
        previous = number
        unexecuted++
    }
    close(root file)
}

function is_critical(file,    prefix, is_found) {
    for (prefix in matches) {
        if (index(file, prefix) == 1) is_found = ++matches[prefix]
    }
    return is_found
}

function row(name) {
    return sprintf("%10d %6d %7.1f %%  %s", unexecuted, lines, 100 * (lines - unexecuted) / lines, name)
}

function fail(message) {
    failures = failures "FAILED: " message "\n"
}

END {
    table = "sort -k1,1nr -k5"
    print "unexecuted  lines  executed  file (* must reach " percent_min " %)"
    fflush()
    printf "" > listing
    for (i = 1; i <= file_count; i++) {
        count(files[i])
        all_lines += lines
        all_unexecuted += unexecuted
        mark = is_critical(files[i]) ? " *" : ""
        if (unexecuted > 0) print row(files[i] mark) | table
        if (mark && 100 * (lines - unexecuted) < percent_min * lines) fail(row(files[i]))
    }
    close(table)
    for (prefix in matches) {
        if (!matches[prefix]) fail("the limits name " prefix ", but no file with code has this prefix")
    }
    if (all_unexecuted > unexecuted_max) fail(all_unexecuted " lines are unexecuted; the limit is " unexecuted_max)
    lines = all_lines
    unexecuted = all_unexecuted
    if (lines) print row("total of " file_count " files; the lines are in " listing)
    printf "%s", failures
    exit failures != ""
}
