# Three Hubbub servers on PostgreSQL, behind HAProxy. See docs/guides/compose.md for the setup.
name: hubbub

x-service: &service
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  ulimits:
    # A server needs one descriptor for each client, and the proxy needs two.
    nofile: 262144

x-server: &server
  <<: *service
  # Built from packaging/Dockerfile. No registry has this image.
  image: hubbub
  pull_policy: never
  # Any other HUBBUB_ variable in .env configures all three servers.
  env_file: .env
  environment:
    HUBBUB_BASE_URL: ${HUBBUB_BASE_URL:?set the public URL in .env}
    HUBBUB_STORE: postgres://hubbub@postgres/hubbub
    HUBBUB_PEER_LISTEN: 0.0.0.0:7412
    HUBBUB_NATS: 0.0.0.0:4222
    HUBBUB_PROXY_PROTOCOL: &proxy-address ${NETWORK_PREFIX:-172.29.74}.2
    HUBBUB_TLS: required
    HUBBUB_TLS_CERT: /tls/fullchain.pem
    HUBBUB_TLS_KEY: /tls/privkey.pem
  depends_on:
    postgres:
      condition: service_healthy
  healthcheck:
    test: [CMD, /hubbubd, status]
    interval: 5s
    timeout: 10s
    start_period: 1m
  # Must exceed the server's `drain-deadline` option.
  stop_grace_period: 30s
  read_only: true

services:
  proxy:
    <<: *service
    image: docker.io/library/haproxy:3.0
    ports:
      # The same listener serves HTTPS, MQTT and the native protocol, each on its usual port.
      - 0.0.0.0:443:7411
      - 0.0.0.0:7411:7411
      - 0.0.0.0:8883:7411
      - 0.0.0.0:4222:4222
    networks:
      default:
        ipv4_address: *proxy-address
    volumes:
      - ./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro
    healthcheck:
      # The image has no HTTP client. The response is 200 if at least one server is available.
      test:
        - CMD
        - bash
        - -c
        - exec 3<>/dev/tcp/127.0.0.1/8404 && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && grep -q ' 200 ' <&3
      interval: 5s
      start_period: 2m
    # The image's default signal waits for all connections to end, which subscribers never do.
    stop_signal: SIGTERM
    read_only: true

  hub1:
    <<: *server
    hostname: hub1
    volumes: [hub1:/data, ./tls:/tls:ro]

  hub2:
    <<: *server
    hostname: hub2
    volumes: [hub2:/data, ./tls:/tls:ro]

  hub3:
    <<: *server
    hostname: hub3
    volumes: [hub3:/data, ./tls:/tls:ro]

  postgres:
    <<: *service
    image: docker.io/library/postgres:17
    # Unlike the other images, this one starts as root by default.
    user: postgres
    environment:
      POSTGRES_PASSWORD: ${PGPASSWORD:?set the database password in .env}
    volumes:
      - postgres:/var/lib/postgresql/data
      - ./init.sql:/docker-entrypoint-initdb.d/init.sql:ro
    healthcheck:
      # Uses TCP, because the temporary server that initializes the database has only a Unix socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=hubbub]
      interval: 5s
      start_period: 1m
    stop_grace_period: 1m
    shm_size: 256m

networks:
  default:
    ipam:
      config:
        # The servers trust the proxy's address, so it is outside the range that Docker assigns from.
        - subnet: ${NETWORK_PREFIX:-172.29.74}.0/24
          gateway: ${NETWORK_PREFIX:-172.29.74}.1
          ip_range: ${NETWORK_PREFIX:-172.29.74}.128/25

volumes:
  hub1:
  hub2:
  hub3:
  postgres:
