// The page "Connect a sensor". Its commands are run as it shows them.
'use strict'
const assert = require('node:assert/strict')
const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const { certificate, freePort, serve, temporaryDirectory } = require('../broker.js')
const { open, audit, auditBoth, press, navigate, waitForText } = require('../lib.js')

const { BINARY } = process.env
const command = (page, program) => page.locator('pre', { hasText: program }).innerText()
const shell = (line, cwd, env) =>
  execFileSync('sh', ['-c', line], { cwd, env: { ...process.env, ...env }, encoding: 'utf8', timeout: 60000 })

module.exports = {
  async 'the commands create a user and publish with its password over TLS'(browser) {
    const dir = temporaryDirectory()
    const tls = certificate('DNS:localhost,IP:127.0.0.1')
    fs.appendFileSync(tls.cert_file, fs.readFileSync(tls.key_file)) // some tools keep both in one file
    fs.writeFileSync(`${dir}/passwd`, '', { mode: 0o600 })
    execFileSync('mosquitto_passwd', ['-b', `${dir}/passwd`, 'other', 'unused'])

    const broker = await serve({
      listen: { mqtt_tls: `127.0.0.1:${await freePort()}`, mqtt_ws: `127.0.0.1:${await freePort()}` },
      tls,
      auth: {
        enabled: true,
        basic: { htpasswd_file: `${dir}/passwd` },
        default_permissions: ['produce'],
        anonymous_role: 'ops',
        superuser_roles: ['ops'],
      },
    })

    const page = await open(browser, `${broker.url}/#/topics`, { permissions: ['clipboard-read', 'clipboard-write'] })
    await page.getByRole('link', { name: 'Connect a sensor' }).click()
    await waitForText(page, 'Only programs on this gateway can connect here')

    const [download] = await Promise.all([
      page.waitForEvent('download'),
      page.getByRole('link', { name: 'Download ca.crt' }).click(),
    ])

    await download.saveAs(`${dir}/${download.suggestedFilename()}`)
    assert.equal(
      fs.readFileSync(`${dir}/ca.crt`, 'utf8'),
      fs.readFileSync(tls.cert_file.replace('server.crt', 'ca.crt'), 'utf8'),
    )
    assert.doesNotMatch(JSON.stringify(await broker.request('GET', 'wayside/mqtt/listeners')), /PRIVATE/)

    const topic = 'home/it\'s $(hot)/`x` "y"'
    await page.getByLabel('MQTT topic').fill(topic)
    await page.getByLabel('User', { exact: true }).fill('boiler')

    const added = shell((await command(page, 'users add')).replace('sudo wayside', BINARY), dir, {
      WAYSIDE_CONFIG: broker.config,
    })

    await page.getByLabel('Password', { exact: true }).fill(added.match(/ -P '?([^\s']+)/)[1])
    await auditBoth(page, 'connect')
    await press(page, 'Copy the command to publish')

    const copied = await page.evaluate(() => navigator.clipboard.readText())
    assert.equal(copied.trim(), await command(page, 'mosquitto_pub'))
    shell(copied, dir)
    await press(page, 'WebSocket')
    assert.match(await command(page, 'ws:'), /^ws:\/\/127\.0\.0\.1:\d+\/mqtt$/)
    await navigate(page, 'Topics')
    await page.getByLabel('Search').fill('hot')
    await page.getByRole('row', { name: topic }).getByRole('gridcell', { name: 'hello' }).waitFor()
    await page.context().close()
    await broker.stop()
  },

  async 'without authentication the command needs no edit, and without MQTT the page says so'(browser) {
    const broker = await serve({ listen: { mqtt: `127.0.0.1:${await freePort()}` } })
    const page = await open(browser, broker.url)
    await page.getByRole('link', { name: 'Connect a sensor' }).click()
    await waitForText(page, 'Authentication is off')
    shell(await command(page, 'mosquitto_pub'))
    await navigate(page, 'Topics')
    await page.getByRole('row', { name: 'sensor-1' }).getByRole('gridcell', { name: 'hello' }).waitFor()

    fs.writeFileSync(broker.config, '{}')
    await broker.restart()
    await page.goto(`${broker.url}/?again#/mqtt/connect`)
    await waitForText(page, 'MQTT is off')
    await audit(page, 'connect-off-desktop-light')
    await page.context().close()
    await broker.stop()
  },
}
