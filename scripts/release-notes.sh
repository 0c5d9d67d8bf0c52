#!/usr/bin/env bash
# Prints the section of CHANGELOG.md whose heading starts with the tag, or else "Unreleased".
# Relative links become links to the tag's files.
# Usage: scripts/release-notes.sh TAG REPOSITORY_URL
set -euo pipefail
cd "$(dirname "$0")/.."
tag=${1:?no tag given}
repository=${2:?no repository URL given}

section() { awk -v name="$1" '/^## / { inside = ($2 == name); next } inside' CHANGELOG.md; }

notes=$(section "$tag")
[ -n "$notes" ] || notes=$(section Unreleased)
if [ -z "$notes" ]; then
	echo "$0: CHANGELOG.md has nothing under '## $tag' or '## Unreleased'" >&2
	exit 1
fi
sed -E "s|\]\(([^):#][^):]*)\)|]($repository/blob/$tag/\1)|g" <<<"$notes"
