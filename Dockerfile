# Builds an image like the released one, which deploy/release builds without a container engine:
#
#     docker build --build-arg VERSION=v0.1.0 --tag REGISTRY/dnsguard:v0.1.0 .
#
# With BuildKit, --platform linux/amd64,linux/arm64 cross-compiles. Buildah 1.28 needs emulation for that.

# Any image with Go, and with setcap or apt-get.
ARG GO_IMAGE=docker.io/library/golang:1.26
# The binary is static, and needs no file from the base image.
ARG BASE_IMAGE=scratch

FROM --platform=$BUILDPLATFORM $GO_IMAGE AS tools
RUN command -v setcap || (apt-get update && apt-get install -y --no-install-recommends libcap2-bin)
# Permitted but not effective, so that the binary also starts in a container that lacks some of them.
ENV CAPABILITIES=cap_net_bind_service,cap_net_admin,cap_net_raw,cap_sys_resource,cap_perfmon,cap_bpf=p

FROM tools AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
ARG VERSION=dev
RUN CGO_ENABLED=0 GOOS=linux GOARCH=$TARGETARCH \
    go build -trimpath -buildvcs=false -ldflags "-s -w -X main.version=$VERSION" -o /out/dnsguard ./cmd/dnsguard
RUN setcap "$CAPABILITIES" /out/dnsguard
RUN install -d -o 65532 -g 65532 /out/run/dnsguard
# The licence texts of dnsguard, and of each module that is linked into it.
RUN install -D -m 644 -t /out/licenses LICENSE datapath/bpf/LICENSE.* && \
    modules=$(CGO_ENABLED=0 GOOS=linux go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' ./cmd/dnsguard) && \
    echo "$modules" | sort -u | grep . | while read -r module dir; do \
      cd "$dir" && find . -type f \( -name 'LICENSE*' -o -name 'NOTICE*' \) -print0 | \
        xargs -0 -I FILE install -D -m 644 FILE "/out/licenses/$module/FILE" || exit; \
    done

# Some builders drop file capabilities between stages, which would otherwise show only when the pod starts:
# https://github.com/GoogleContainerTools/kaniko/issues/2866. If this stage fails, use BuildKit, Buildah or
# deploy/release.
FROM tools AS verify
COPY --from=build /out/dnsguard /out/dnsguard
RUN setcap -v "$CAPABILITIES" /out/dnsguard

FROM $BASE_IMAGE
COPY --from=build /out/run /run
COPY --from=build /out/licenses /licenses
COPY --from=verify /out/dnsguard /usr/bin/dnsguard
ARG VERSION=dev
ARG REPOSITORY=https://github.com/dnsguard/dnsguard
LABEL org.opencontainers.image.source="$REPOSITORY"
LABEL org.opencontainers.image.version="$VERSION"
LABEL org.opencontainers.image.licenses="Apache-2.0 AND (GPL-2.0-only OR MIT)"
ENV PATH=/usr/bin
USER 65532:65532
ENTRYPOINT ["dnsguard"]
