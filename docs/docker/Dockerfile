# A member, a gateway or an agent in a container. From the top of the repository:
#
#	docker build --pull --no-cache -f docs/docker/Dockerfile -t dmt .
FROM golang:1.27-trixie AS build
# The zone rules that Go compiles in may be a year old. tzdata-legacy has names such as Canada/Pacific.
RUN apt-get update && apt-get install -y --no-install-recommends tzdata tzdata-legacy
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
# Includes .git, from which the build takes the commit.
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -o /out/dmt ./cmd/dmt && mkdir /out/data

FROM scratch
COPY --from=build /out/dmt /usr/local/bin/dmt
# The root certificates verify an https:// upstream.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /usr/share/zoneinfo /usr/share/zoneinfo
COPY --from=build --chown=65532:65532 /out/data /data
ENV PATH=/usr/local/bin
USER 65532:65532
# "dmt serve" creates its data directory, dmt-data, here.
WORKDIR /data
VOLUME /data
EXPOSE 7171
# The check succeeds as long as the member responds, even without a leader. It always fails for a
# gateway or an agent, so turn it off for those.
HEALTHCHECK --start-period=60s CMD ["dmt", "members", "--addr", "127.0.0.1:7171", "--timeout", "10s"]
ENTRYPOINT ["dmt"]
CMD ["serve"]
