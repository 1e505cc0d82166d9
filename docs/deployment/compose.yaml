# A site, its worker and PostgreSQL. Adjust the names, set PASSWORD in .env, and run:
# docker compose up --build
x-shop: &shop
  build: .
  environment:
    DATABASE_URL: postgres://shop@postgres/shop
    # In the URL, a password with a character such as / would need escaping.
    PGPASSWORD: ${PASSWORD:?}
  # Unlike on-failure, this also restarts the container after a reboot.
  restart: unless-stopped

services:
  migrate:
    <<: *shop
    command: python manage.py migrate
    restart: on-failure
    depends_on:
      postgres: {condition: service_healthy}

  web:
    <<: *shop
    command: gunicorn shop.wsgi --bind 0.0.0.0:8000
    ports: ["8000:8000"]
    depends_on: &migrated
      migrate: {condition: service_completed_successfully}

  pumps:
    <<: *shop
    command: python manage.py runpumps --http-bind 127.0.0.1:9100
    depends_on: *migrated
    # Keeps runpumps from being PID 1, and reaps the subprocesses that jobs leave behind.
    init: true
    # Must be longer than SHUTDOWN_TIMEOUT (30 s by default).
    stop_grace_period: 40s
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:9100/readyz')"]

  postgres:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${PASSWORD:?}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=shop]
      interval: 5s

volumes:
  data:
