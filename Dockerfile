# Builds the operator's image from source: docker build -t IMAGE .
# `make dist` builds the same image without a container engine.
FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends protobuf-compiler libprotobuf-dev
WORKDIR /src
COPY . .
# .cargo/config.toml makes the binary static, and puts it below target/<host triple>.
RUN cargo build --release --locked -p etcd-operator --bin etcd-operator && cp "target/$(rustc --print host-tuple)/release/etcd-operator" /etcd-operator

FROM scratch
COPY --from=build /etcd-operator /etcd-operator
LABEL org.opencontainers.image.title=etcd-operator org.opencontainers.image.licenses=Apache-2.0
ENTRYPOINT ["/etcd-operator"]
