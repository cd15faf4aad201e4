# Builds the image from source on any host: podman build -t localhost/etcfs:0.4.0 .
# On Debian 12, ./dev image builds the same image without pulling a base. See docs/containers.md.
ARG BASE=docker.io/library/debian:12
FROM ${BASE} AS build
COPY . /src
RUN /src/dev image --rootfs /rootfs

FROM scratch
COPY --from=build /rootfs /
LABEL org.opencontainers.image.title="EtcFS" \
      org.opencontainers.image.description="A POSIX cluster filesystem for hosts that share one disk"
ENV PATH=/usr/local/bin:/usr/bin
CMD ["etcfs", "--help"]
