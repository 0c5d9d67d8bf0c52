# Publishes a tag such as v0.1.0: binaries, a multi-arch image, the chart and the kubectl plugin,
# with keyless signatures and build provenance. It needs the gate, vulncheck and the cluster tests.
# The other long tests depend on the runner's timing, and must not delay a security fix.
# Started by hand, it is a dry run: it tests and builds, and keeps the files as an artifact.
name: release
on:
  push: {tags: ["v*"]}
  workflow_dispatch:
permissions: {contents: read}
defaults:
  run: {shell: bash} # with pipefail
env:
  VERSION: ${{ github.ref_type == 'tag' && github.ref_name || 'v0.0.0-dry-run' }}
  REPOSITORY: ${{ github.server_url }}/${{ github.repository }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [check, vulncheck, test-cluster]
    uses: ./.github/workflows/make.yml
    with:
      target: ${{ matrix.target }}

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    outputs:
      image: ${{ steps.build.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true, cache: false}
      - name: Check that the documents name this version
        if: github.event_name == 'push'
        run: |
          chart=$(awk '$1 == "version:" { print $2 }' deploy/helm/dnsguard/Chart.yaml)
          if [ "v$chart" != "$VERSION" ]; then
            echo "::error::Chart.yaml has the version $chart, but the tag is $VERSION; see Releasing in CONTRIBUTING.md"
            exit 1
          fi
      - name: Build
        id: build
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} # an image's name must be in lower case
          echo "image=$image" >>"$GITHUB_OUTPUT"
          scripts/release-notes.sh "$VERSION" "$REPOSITORY" >>"$GITHUB_STEP_SUMMARY"
          make release IMAGE="$image" RELEASEFLAGS="-repository $REPOSITORY"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with: {name: dist, path: dist, if-no-files-found: error, overwrite: true}

  # The only job that can write. It builds again, so that it signs nothing from another job.
  publish:
    if: github.event_name == 'push'
    needs: [test, build]
    environment: release # protected; see CONTRIBUTING.md
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write # the release
      packages: write # the image and the chart
      id-token: write # the identity that signs
      attestations: write
    env:
      IMAGE: ${{ needs.build.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true, cache: false}
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2

      - name: Build, push, sign
        id: push
        env:
          TOKEN: ${{ github.token }}
          ACTOR: ${{ github.actor }}
        run: |
          docker login ghcr.io --username "$ACTOR" --password-stdin <<<"$TOKEN"
          make --silent release RELEASEFLAGS="-push -repository $REPOSITORY" | tee pushed
          { read -r image; read -r chart; } <pushed # as NAME:TAG@DIGEST
          echo "digest=${image#*@}" >>"$GITHUB_OUTPUT"
          cosign sign --yes "$image" "$chart"
          (cd dist && for f in *; do cosign sign-blob --yes --bundle "$f.sigstore.json" "$f"; done)

      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with: {subject-checksums: dist/SHA256SUMS}

      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          scripts/release-notes.sh "$VERSION" "$REPOSITORY" >notes.md
          flags=(--verify-tag --title "$VERSION" --notes-file notes.md)
          [[ $VERSION != *-* ]] || flags+=(--prerelease)
          gh release create "$VERSION" "${flags[@]}" dist/*
