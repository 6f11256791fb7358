"""Uses the discovery calls of py-consul at $CONSUL_HTTP_ADDR, and prints what it finds."""

from typing import Any

import consul

client = consul.Consul()


def wait_for(count: int) -> list[Any]:
    """Follows the passing instances with blocking queries, until there are so many."""
    index = None
    while True:
        index, entries = client.health.service(
            "py", passing=True, index=index, wait="5s"
        )
        if len(entries) == count:
            return list(entries)


service = client.agent.service
print(
    service.register(
        "py", address="127.0.0.1", port=82, tags=["a"], check=consul.Check.ttl("10m")
    )
)
print(client.agent.check.ttl_pass("service:py", "fine"))
found = wait_for(1)[0]["Service"]
print([found[name] for name in ("ID", "Service", "Address", "Port", "Tags")])
print(
    client.catalog.services()[1]["py"],
    client.catalog.service("py")[1][0]["ServicePort"],
)
print(
    client.agent.services()["py"]["Port"], client.agent.checks()["service:py"]["Status"]
)

closed = consul.Check.tcp("127.0.0.1", 1, "1s")
print(client.agent.check.register("port", closed, service_id="py"))
wait_for(0)
print(service.deregister("py"), "py" in client.agent.services())
print("done")
