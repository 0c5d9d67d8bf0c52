#!/usr/bin/env bash
# Gives what make writes to the owner of the working directory, if that is another user. Otherwise
# "sudo make test" would leave files that a later "make test" cannot replace. "git describe --dirty"
# rewrites the index. Errors are ignored: any of the paths may be missing, and only root can
# change an owner.
[ -O . ] || { chown -hR "$(stat -c %u:%g .)" bin .cache .git/index; } 2>/dev/null || true
