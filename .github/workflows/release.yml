# Publishes a tag such as v0.1.0: binaries, a multi-arch image, the chart and the kubectl plugin,
# with keyless signatures and build provenance. Nothing is published unless all tests pass.
name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}

jobs:
  check:
    uses: ./.github/workflows/ci.yml

  long:
    uses: ./.github/workflows/long.yml

  release:
    needs: [check, long]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write # the release
      packages: write # the image
      id-token: write # the identity that signs
      attestations: write
    env:
      VERSION: ${{ github.ref_name }}
      IMAGE: ghcr.io/${{ github.repository }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: {go-version: "1.26", check-latest: true, cache: false}
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2

      - name: Build, push, sign
        id: push
        shell: bash # with pipefail
        env:
          TOKEN: ${{ github.token }}
          ACTOR: ${{ github.actor }}
        run: |
          docker login ghcr.io --username "$ACTOR" --password-stdin <<<"$TOKEN"
          make release RELEASEFLAGS="-push -repository $GITHUB_SERVER_URL/$GITHUB_REPOSITORY" | tee log
          digest=$(tail -n 1 log)
          echo "digest=$digest" >>"$GITHUB_OUTPUT"
          cosign sign --yes "$IMAGE@$digest"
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
        run: gh release create "$VERSION" --verify-tag --generate-notes dist/*
