// The WebSocket API, as a web page uses it.
'use strict'
const assert = require('node:assert/strict')
const { guarded, small } = require('../lib.js')

const { OPS, PUMP } = process.env

module.exports = {
  async 'a page publishes and consumes through the WebSocket API, unless it has another origin'(browser) {
    const page = await browser.newPage()
    const exchange = () =>
      page.evaluate(
        async ([host, consumerToken, producerToken]) => {
          const connect = (path) =>
            new Promise((resolve) => {
              const socket = new WebSocket(`ws://${host}/ws/v2/${path}`)
              socket.onopen = () => resolve(socket)
              socket.onerror = () => resolve(null)
            })

          const next = (socket) =>
            new Promise((resolve, reject) => {
              socket.onmessage = (event) => resolve(JSON.parse(event.data))
              socket.onclose = (event) => reject(new Error(`closed with ${event.code} ${event.reason}`))
            })

          const topic = 'persistent/public/default/flow'
          const consumer = await connect(`consumer/${topic}/page?receiverQueueSize=1&token=${consumerToken}`)
          const producer = await connect(`producer/${topic}?token=${producerToken}`)
          if (!consumer && !producer) {
            return 'refused'
          }

          const results = [await connect(`reader/${topic}?token=${producerToken}`)] // not permitted
          for (const payload of ['21.5', 'x'.repeat(200000)]) {
            // the second needs the first one's acknowledgement
            const replies = Promise.all([next(producer), next(consumer)])
            producer.send(JSON.stringify({ payload: btoa(payload), properties: { unit: '°C' } }))

            const [answer, message] = await replies
            results.push([
              answer.result,
              message.messageId === answer.messageId,
              atob(message.payload) === payload,
              message.properties.unit,
            ])
            consumer.send(JSON.stringify({ messageId: message.messageId }))
          }

          const closed = new Promise((resolve) => {
            consumer.onclose = (event) => resolve(event.code)
          })

          consumer.send(JSON.stringify({ type: 'unsubscribe' }))
          return [...results, await closed]
        },
        [new URL(guarded).host, OPS, PUMP],
      )

    await page.goto(`${guarded}/healthz`)
    assert.deepEqual(await exchange(), [null, ['ok', true, true, '°C'], ['ok', true, true, '°C'], 1000])
    await page.goto(`${small}/healthz`)
    assert.equal(await exchange(), 'refused')
    await page.context().close()
  },
}
