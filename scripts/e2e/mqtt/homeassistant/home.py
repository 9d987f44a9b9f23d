"""Runs Home Assistant's core with its MQTT integration. It turns on switch.pump when sensor.boiler has a value.

    python home.py CONFIG-DIR HTTP-PORT MQTT-PORT CA-FILE USER PASSWORD PROTOCOL
"""
import asyncio
import pathlib
import sys

from homeassistant import core  # first, because the others import each other
from homeassistant import auth, bootstrap, config_entries, loader, setup


async def main(directory, http_port, port, ca_file, user, password, protocol):
    pathlib.Path(directory, "configuration.yaml").touch()
    hass = core.HomeAssistant(directory)
    hass.config.skip_pip = True
    loader.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    await bootstrap.async_load_base_functionality(hass)
    hass.auth = await auth.auth_manager_from_config(hass, [], [])
    assert await setup.async_setup_component(hass, "http", {"http": {"server_host": "127.0.0.1", "server_port": http_port}})
    await hass.async_start()
    broker = {"broker": "localhost", "port": int(port), "protocol": protocol, "username": user, "password": password,
              "certificate": pathlib.Path(ca_file).read_text()}
    await hass.config_entries.async_add(
        config_entries.ConfigEntry(version=1, minor_version=1, domain="mqtt", title="Wayside", data=broker, source="user"))
    while not (hass.states.is_state("sensor.boiler", "21.5") and hass.states.get("switch.pump")):
        await asyncio.sleep(0.05)
    await hass.services.async_call("switch", "turn_on", {"entity_id": "switch.pump"}, blocking=True)
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
