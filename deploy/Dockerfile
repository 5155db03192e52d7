# Builds Altair from source. Needs access to a container registry for the Rust base image:
#   docker build -f deploy/Dockerfile --build-arg SOURCE_COMMIT=$(git rev-parse --short=8 HEAD) -t altair:dev .
# Without a registry, `just image` builds the same image from a locally compiled binary.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# For `altair --version`, because the build context has no .git directory.
ARG SOURCE_COMMIT
# crt-static applies only to the final crate, so the dependencies are compiled as in any other build.
RUN CARGO_PROFILE_RELEASE_STRIP=symbols cargo rustc --release --locked -p altair --bin altair -- -C target-feature=+crt-static \
 && mkdir -p /out/var/lib/altair \
 && cp target/release/altair /out/altair

FROM scratch
COPY --from=build /out/altair /altair
# Root certificates, which brokers need to verify HTTPS endpoints.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build --chown=65532:65532 /out/var/lib/altair /var/lib/altair
USER 65532:65532
VOLUME /var/lib/altair
EXPOSE 7400 7500 8080 9092
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=2s --timeout=3s --retries=15 --start-period=6m CMD ["/altair", "health"]
ENTRYPOINT ["/altair"]
CMD ["serve"]
