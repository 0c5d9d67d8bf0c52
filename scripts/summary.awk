# Reads the events of "go test -json". Lists the failed, unfinished and inconclusive tests, and
# counts the skipped ones by their reason.

# field returns a string field of the current event.
function field(key) {
	if (!match($0, "\"" key "\":\"([^\"\\\\]|\\\\.)*\""))
		return ""
	return substr($0, RSTART + length(key) + 4, RLENGTH - length(key) - 5)
}

# inside reports whether inner is a subtest of the test outer, or a test of the package outer.
function inside(inner, outer) {
	return index(inner, outer (outer ~ / / ? "/" : " ")) == 1
}

# covered reports whether another line of the summary accounts for this test or package.
function covered(name,    other) {
	for (other in inconclusive)
		if (name == other || inside(name, other))
			return 1
	for (other in state)
		if (inside(other, name))
			return 1
	return 0
}

{
	action = field("Action")
	output = field("Output")
	id = field("Package")
	sub(/^github\.com\/dnsguard\/dnsguard\//, "", id)
	if (field("Test") != "")
		id = id " " field("Test")
}

action == "run" { state[id] = "unfinished" }
action == "fail" { state[id] = "failed" }
action == "pass" || action == "skip" { delete state[id] }

# The messages of testenv.Long, testenv.Inconclusive and hostenv.Missing.
output ~ /^ *[^ ]+: not in short mode: / { skipped["they run in the later stages of \"sudo make check\""]++ }
output ~ /^ *[^ ]+: inconclusive: / { inconclusive[id] = "inconclusive" }
output ~ /^ *[^ ]+: inconclusive, with failures: / { inconclusive[id] = "inconclusive, with failures" }
output ~ /^ *[^ ]+: missing: / {
	sub(/^ *[^ ]+ /, "", output)
	sub(/\\n$/, "", output)
	skipped[output]++
}

END {
	for (id in state)
		if (!covered(id))
			print state[id] ": " id
	for (id in inconclusive)
		if (id in state)
			print inconclusive[id] ": " id
	for (reason in skipped)
		print "skipped " skipped[reason] ": " reason
}
