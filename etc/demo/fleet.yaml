# Adds PostgreSQL to the demo, and requires tokens from agents, so that agents can join with an invitation:
#
#   docker compose -f compose.yaml -f fleet.yaml up
#   docker compose exec pico-1 pico fleet invite laptop --endpoint "*"
#
# The passwords are for this demo only, because they are public. See docs/howto/containers.md.

x-node: &node
  environment:
    PICO_DATABASE__URL: postgresql://pico:${PICO_DEMO_PASSWORD:-not-a-secret}@postgres/pico
    PICO_FLEET__URL: http://localhost:8001
    PICO_UPSTREAM__AUTH__HMAC_SECRET_KEY: ${PICO_DEMO_TOKEN_KEY:-not-a-secret-but-it-signs-tokens-in-a-demonstration}

services:
  # The nodes do not depend on this service, because they carry traffic without their database.
  postgres:
    image: postgres:17.2-alpine
    restart: unless-stopped
    healthcheck:
      test: [CMD, pg_isready, --host, localhost, --username, pico]
      interval: 5s
      retries: 12
    environment:
      POSTGRES_USER: pico
      POSTGRES_PASSWORD: ${PICO_DEMO_PASSWORD:-not-a-secret}
    volumes:
      - postgres:/var/lib/postgresql/data

  pico-1: *node
  pico-2: *node
  pico-3: *node

volumes:
  postgres: {}
