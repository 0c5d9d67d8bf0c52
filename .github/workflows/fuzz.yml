# Fuzzes every target each night. To reproduce a failure, extract failing-inputs.tar from the
# run's artifact at the top of the repository and run the package's tests.
name: fuzz
on:
  schedule: [{cron: "7 4 * * *"}]
  workflow_dispatch:
permissions: {contents: read}

jobs:
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      # FuzzKernelHits needs root to load the datapath.
      - run: scripts/debian.sh DNSGUARD_REQUIRE_KERNEL=1 FUZZTIME=2m make fuzz
      - if: failure()
        run: git ls-files -z --others '*/testdata/fuzz/*' | tar --null -T - -cvf failing-inputs.tar
      - if: failure()
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with: {name: failing-inputs, path: failing-inputs.tar}
