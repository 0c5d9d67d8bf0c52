#!/usr/bin/env bash
# Points all links, and the names of the released image and chart, to another GitHub repository.
# The Go module keeps its path. Prints the files that it rewrites.
# Usage: scripts/set-repository.sh OWNER/REPOSITORY
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ ! $* =~ ^[[:alnum:]_-]+/[[:alnum:]._-]+$ ]]; then
	echo "usage: $0 OWNER/REPOSITORY, as in https://github.com/OWNER/REPOSITORY" >&2
	exit 2
fi
NEW=${1%.git}
OLD=$(sed -n 's|^home: https://github\.com/||p' deploy/helm/dnsguard/Chart.yaml)
: "${OLD:?home in Chart.yaml must be the current repository on GitHub}"
export OLD NEW OLD_OWNER=${OLD%/*} NEW_OWNER=${NEW%/*}

# Names in a registry must be in lower case.
git grep -ilF -e "https://github.com/$OLD" -e "ghcr.io/$OLD_OWNER/" | while read -r file; do
	perl -pi -e '
		s{https://github\.com/\K\Q$ENV{OLD}\E(?![\w-])}{$ENV{NEW}}g;
		s{ghcr\.io/\K\Q$ENV{OLD}\E(?![\w/-])}{\L$ENV{NEW}}gi;
		s{ghcr\.io/\K\Q$ENV{OLD_OWNER}\E(?=/charts/)}{\L$ENV{NEW_OWNER}}gi' "$file"
	echo "$file"
done
