# A small image of the server, its programs where etcd's image has them:
#
#   docker build -f Containerfile -t quorate .
#   docker run -p 2379:2379 -v quorate:/var/lib/etcd \
#     -e ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 -e ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379 quorate
#
# Keep the Rust version equal to that of the release workflow: a PGO profile fits only one.
FROM rust:1.100.1-slim-bookworm AS build
WORKDIR /quorate
COPY . .
# The commit for `quorate version`, because the build context has no .git.
ARG QUORATE_GIT_SHA
# The path of this release's PGO profile in the build context; see docs/internals/releasing.md.
ARG QUORATE_PGO=off
RUN scripts/build-static.sh && scripts/image-root.sh target/static/quorate /image

# scripts/release/image.sh reads the settings of the released image from this stage.
FROM scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin:/bin
# No USER, as in etcd's image: kubeadm gives the member a directory and keys of root. On a volume of this user, the member becomes that user.
ENV QUORATE_IMAGE_USER=10001
WORKDIR /var/lib/etcd
# No VOLUME: the runtime would mount an empty directory over a user's volume at a parent path.
EXPOSE 2379 2380
# No options here, neither as variables nor as arguments: they would conflict with those of the user.
CMD ["/usr/local/bin/etcd"]
