// The Kafka page, and Kafka clients on the Clients page. It needs kcat.
'use strict'
const assert = require('node:assert/strict')
const { execFileSync, spawn } = require('node:child_process')
const { freePort, serve } = require('../broker.js')
const { HTML, open, auditBoth, waitForText } = require('../lib.js')

module.exports = {
  async 'groups show their state, members and lag, and their names are text'(browser) {
    const address = `127.0.0.1:${await freePort()}`
    const broker = await serve({ listen: { kafka: address } })
    const kcat = (args, input) =>
      execFileSync('kcat', ['-b', address, ...args], { input, timeout: 60000, stdio: 'pipe' })

    const join = (group) => ['-X', 'auto.offset.reset=earliest', '-G', group, 'readings']
    kcat(['-P', '-t', 'readings'], '1\n2\n')
    kcat(['-e', ...join(HTML)])
    kcat(['-P', '-t', 'readings'], '3\n4\n5\n')

    const member = spawn('kcat', ['-b', address, '-X', 'client.id=panel', ...join('display')], { stdio: 'ignore' })
    process.on('exit', () => member.kill('SIGKILL'))

    const page = await open(browser, `${broker.url}/#/clients`)
    await page.getByRole('button', { name: 'Kafka', exact: true }).click()
    await page.getByRole('row').filter({ hasText: 'panel' }).first().waitFor()
    await page.getByRole('link', { name: 'Members and lag' }).click()

    const group = (name) =>
      page.getByRole('table', { name: 'Consumer groups' }).getByRole('row').filter({ hasText: name })

    await group('display').filter({ hasText: 'Stable' }).getByText('panel').waitFor()
    await group(HTML).filter({ hasText: 'No members' }).getByText('partition 0 at 2, lag 3').waitFor()
    await waitForText(page, 'holds a backlog of 3 records')
    assert.equal(await page.locator('main img, main script').count(), 0)
    await auditBoth(page, 'kafka')

    await page.context().close()
    member.kill('SIGKILL')
    await broker.stop()
  },
}
