name: eBPF toolchain
description: >-
  Puts Debian 12's clang-14 and llvm-strip-14 on the PATH. TestObject needs them and Debian 12's
  headers to reproduce the committed object. Only the compiler runs in a container.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The compiler reads the workspace, and writes to the test's directory in /tmp.
        docker run --detach --name bpf-toolchain --volume "$GITHUB_WORKSPACE:$GITHUB_WORKSPACE:ro" --volume /tmp:/tmp debian:12 sleep infinity
        docker exec bpf-toolchain apt-get -qq update
        docker exec bpf-toolchain apt-get -qq install --no-install-recommends clang-14 llvm-14 libbpf-dev linux-libc-dev
        bin=$RUNNER_TEMP/bpf-toolchain
        mkdir "$bin"
        for program in clang-14 llvm-strip-14; do
          cat >"$bin/$program" <<END
        #!/bin/sh
        exec docker exec --workdir "\$PWD" bpf-toolchain $program "\$@"
        END
          chmod +x "$bin/$program"
        done
        echo "$bin" >>"$GITHUB_PATH"
