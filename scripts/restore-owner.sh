#!/usr/bin/env bash
# Gives bin and .cache to the owner of the working directory, if that is another user. Otherwise
# "sudo make test" would leave files that a later "make test" cannot replace.
# Errors are ignored: either directory may be missing, and only root can change an owner.
[ -O . ] || { chown -hR "$(stat -c %u:%g .)" bin .cache; } 2>/dev/null || true
