"""Tests authentication with the official Python client.

    python login.py FOLDER HOST:PORT TLS-HOST:PORT HTTPS-HOST:PORT

FOLDER holds the certificates and tokens that the broker was started with, see scripts/e2e/clients/run. The first check that
fails ends the program with exit code 1.
"""
import os
import sys

import pulsar

TOPIC = "persistent://private/auth/login"


def main(given, plain, tls, https):
    with open(f"{given}/tokens/token.txt") as f:
        token = f.read()
    certificate = pulsar.AuthenticationTLS(f"{given}/certs/client-cert.pem", f"{given}/certs/client-key.pem")
    ways = {
        "a token": (pulsar.AuthenticationToken(token), True),
        "a token that was changed": (pulsar.AuthenticationToken(token[:-4] + "abcd"), False),
        "a password": (pulsar.AuthenticationBasic("admin", "123456"), True),
        "a wrong password": (pulsar.AuthenticationBasic("admin", "654321"), False),
        "nothing": (None, False),
    }
    passed = 0
    for url in f"pulsar+ssl://{tls}", f"https://{https}", f"pulsar://{plain}":
        for name, (login, may) in ways.items() if url != f"pulsar+ssl://{tls}" else {**ways, "a certificate": (certificate, True)}.items():
            got = round_trip(url, login, f"{given}/certs/cacert.pem")
            if got is not may:
                sys.exit(f"FAIL python login: {name}, {url}: expected {'to be accepted' if may else 'a refusal'}, got {got}")
            passed += 1
    print(f"python login: {passed} passed, 0 failed")


def round_trip(url, login, authorities):
    """Publishes and consumes a message. Returns True, False if the client is rejected, or the text of another error."""
    log = pulsar.FileLogger(pulsar.LoggerLevel.Info, os.environ.get("CONFORM_LOG", os.devnull))
    client = pulsar.Client(url, authentication=login, operation_timeout_seconds=3, tls_trust_certs_file_path=authorities,
                           tls_validate_hostname=True, logger=log)
    try:
        consumer = client.subscribe(TOPIC, "s", initial_position=pulsar.InitialPosition.Earliest)
        client.create_producer(TOPIC).send(b"x")
        consumer.acknowledge(consumer.receive(10_000))
        return True
    except (pulsar.AuthorizationError, pulsar.AuthenticationError, pulsar.ConnectError, pulsar.Timeout):
        return False  # the client treats a rejection as a broken connection and retries until its timeout
    except Exception as e:
        return f"{type(e).__name__}: {e}"
    finally:
        client.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
