# The program without shared libraries, certificate authorities, and busybox.
#
#     docker build --file packaging/Dockerfile --tag dynamo-elector .
FROM rust:1-alpine AS build
RUN apk add --no-cache build-base busybox-static ca-certificates
WORKDIR /source
COPY . .
# The compiler of the image is enough. Packed relocations save memory in each process.
RUN rm rust-toolchain.toml \
    && cargo rustc --profile dist --locked --package dynamo-elector-cli --bin dynamo-elector -- \
       -Clink-arg=-Wl,-z,pack-relative-relocs
# Hooks, checks and `credential_process` need /bin/sh and the usual tools.
RUN mkdir -p /image/bin /image/tmp && chmod 1777 /image/tmp && cp /bin/busybox.static /image/bin/busybox \
    && for tool in $(/image/bin/busybox --list); do [ "$tool" = busybox ] || ln -s busybox "/image/bin/$tool"; done

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /image/ /
COPY --from=build /source/target/dist/dynamo-elector /usr/local/bin/
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/dynamo-elector"]
