# A cluster of three members on one machine. docs/containers.md has the steps.
name: dmt

# The user, the data directory and the health check come from the image.
x-member: &member
  image: dmt
  pull_policy: never
  restart: unless-stopped
  # A member stops within 30 s.
  stop_grace_period: 45s
  # Enough for 5,000 classic histograms. docs/performance.md has the sizes for more.
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    DMT_JOIN: dmt-1:7171,dmt-2:7171,dmt-3:7171
    DMT_BOOTSTRAP_EXPECT: "3"
    # Variables, so that the health check and "docker compose exec" use them too.
    DMT_CERT: /etc/dmt/tls.crt
    DMT_KEY: /etc/dmt/tls.key
    DMT_CA: /etc/dmt/ca.crt

# The certificates are mounted as a directory. Compose mounts secrets as single files,
# which would hide a renewed certificate.
services:
  dmt-1:
    <<: *member
    command: [serve, --id=dmt-1, "--addr=:7171", "--advertise=dmt-1:7171"]
    ports: ["127.0.0.1:7171:7171"]
    volumes: ["data-1:/data", "./tls:/etc/dmt:ro"]
  dmt-2:
    <<: *member
    command: [serve, --id=dmt-2, "--addr=:7171", "--advertise=dmt-2:7171"]
    ports: ["127.0.0.1:7172:7171"]
    volumes: ["data-2:/data", "./tls:/etc/dmt:ro"]
  dmt-3:
    <<: *member
    command: [serve, --id=dmt-3, "--addr=:7171", "--advertise=dmt-3:7171"]
    ports: ["127.0.0.1:7173:7171"]
    volumes: ["data-3:/data", "./tls:/etc/dmt:ro"]

volumes:
  data-1:
  data-2:
  data-3:
