# The static program, its licences, certificate authorities, and busybox.
#
#     docker build --file packaging/Dockerfile --tag dynamo-elector .
#
# To use an archive that is built already, add `--build-context archive=FOLDER`. The folder must have only one archive.
FROM python:3.15-trixie AS python
FROM node:26-trixie AS node

FROM rust:1.100.1-trixie AS build
COPY --from=python /usr/local/ /usr/local/
COPY --from=node /usr/local/ /usr/local/
RUN ldconfig
WORKDIR /source
COPY . .
RUN packaging/build

FROM scratch AS archive
COPY --from=build /source/target/archives/ /

FROM alpine:3.24.3 AS files
RUN apk add --no-cache busybox-static ca-certificates
COPY --from=archive / /archive/
RUN mkdir -p /image/usr/local && tar -xzf /archive/*.tar.gz -C /image/usr/local \
    && find /image/usr/local/share -mindepth 1 -maxdepth 1 ! -name doc -exec rm -r {} +
# Hooks, checks and `credential_process` need /bin/sh and the usual tools.
RUN mkdir -p /image/bin /image/tmp && chmod 1777 /image/tmp && cp /bin/busybox.static /image/bin/busybox \
    && for tool in $(/image/bin/busybox --list); do [ "$tool" = busybox ] || ln -s busybox "/image/bin/$tool"; done
# apk names the version and the licence of each.
RUN { echo "Beside the program, this image has BusyBox, linked with musl, and Mozilla's certificate authorities." \
    && echo "They are these packages of Alpine Linux, whose sources are at https://gitlab.alpinelinux.org/alpine/aports:" \
    && apk list --installed busybox-static musl 'ca-certificates*'; } >/image/usr/local/share/doc/dynamo-elector/NOTICES-image

FROM scratch
COPY --from=files /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=files /image/ /
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/dynamo-elector"]
