// The page "Connect a device": the address of an MQTT listener, and a command that publishes to it.

import { cached } from './broker.js'
import { notify } from './dialog.js'
import { h } from './render.js'
import { button, callout, heading, section, segments } from './ui.js'

export const title = 'Connect a device'

// In the order of preference.
const kinds = {
  'listen.mqtt_tls': { label: 'TLS', scheme: 'mqtts' },
  'listen.mqtt': { label: 'No TLS', scheme: 'mqtt' },
  'listen.mqtt_wss': { label: 'WebSocket with TLS', scheme: 'wss', webSocket: true },
  'listen.mqtt_ws': { label: 'WebSocket', scheme: 'ws', webSocket: true },
}

const form = { key: '', host: '', user: '', password: '', topic: '' } // the password is never sent or stored
addEventListener('hashchange', () => {
  form.password = ''
})

export const load = (status) => (status.sections?.mqtt ? cached('admin/v2/wayside/mqtt/listeners', 10000) : null)

const isLoopback = (host) => /^(localhost$|127\.|::1$)/.test(host)
const quote = (word) => (/^[\w./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)
const code = (text) => h('code', null, text)

/** hostsOf returns the names by which a device reaches a listener, the most likely first. */
function hostsOf(listener) {
  const own = location.hostname.replace(/^\[|\]$/g, '')
  const rank = (host) => (isLoopback(host) !== listener.loopback ? 2 : host === own ? 0 : 1)
  const hosts = listener.hosts.filter((host) => !host.startsWith('*')).sort((a, b) => rank(a) - rank(b))
  return hosts.length > 0 ? hosts : [own]
}

export function view({ data, access, draw }) {
  const head = heading(title)
  if (!data) {
    return [
      head,
      section(
        'off',
        'MQTT is off',
        h(
          'p',
          null,
          'To accept MQTT devices, set ',
          code('listen.mqtt_tls: ":8883"'),
          ' or ',
          code('listen.mqtt: ":1883"'),
          ' in the configuration, and restart the broker.',
        ),
      ),
    ]
  }

  const change = (part) => {
    Object.assign(form, part)
    draw()
  }

  const field = (label, name, props) =>
    h(
      'label',
      null,
      label,
      h('input', {
        value: form[name],
        autocomplete: 'off',
        autocapitalize: 'none',
        spellcheck: 'false',
        oninput: (e) => change({ [name]: e.target.value }),
        ...props,
      }),
    )

  const listeners = Object.keys(kinds)
    .flatMap((key) => data.listeners.filter((l) => l.key === key))
    .sort((a, b) => a.loopback - b.loopback)

  const listener = listeners.find((l) => l.key === form.key) ?? listeners[0]
  const hosts = hostsOf(listener)
  const host = hosts.includes(form.host) ? form.host : hosts[0]
  const needsCertificate = listener.tls && data.requireClientCert
  const needsPassword = access.enabled && (data.passwords || !needsCertificate)
  const user = form.user.trim() || 'sensor-1'
  const topic = form.topic || `test/${user}`
  const words = [
    'mosquitto_pub',
    '-h',
    host,
    '-p',
    listener.port,
    listener.tls && ['--cafile', 'ca.crt'],
    needsCertificate && ['--cert', 'client.crt', '--key', 'client.key'],
    needsPassword && ['-u', data.passwords ? user : 'token', '-P', form.password.trim() || 'PASSWORD'],
    '-q',
    1,
    '-t',
    topic,
    '-m',
    'hello',
  ]

  const fields = (...children) => h('form', { onsubmit: (e) => e.preventDefault() }, children)
  const steps = [
    [
      'Address',
      listeners.length > 1 &&
        segments(
          'Listener',
          listeners.map((l) => [l.key, kinds[l.key].label]),
          listener.key,
          (key) => change({ key }),
        ),
      fields(
        h(
          'label',
          null,
          'Host',
          h(
            'select',
            { key: listener.key, onchange: (e) => change({ host: e.target.value }) },
            hosts.map((name) => h('option', { selected: name === host }, name)),
          ),
        ),
        h('label', null, 'Port', h('input', { readonly: true, value: listener.port })),
        h('label', null, 'TLS', h('input', { readonly: true, value: listener.tls ? 'On' : 'Off, not encrypted' })),
      ),
      listener.loopback &&
        callout(
          'warning',
          h(
            'p',
            null,
            'Only programs on this machine can connect here. For other devices, set ',
            code(`${listener.key}: ":${listener.port}"`),
            access.enabled ? '' : ', turn on authentication,',
            ' and restart the broker.',
          ),
        ),
      listener.tls &&
        !listener.loopback &&
        hosts.every(isLoopback) &&
        callout(
          'warning',
          h(
            'p',
            null,
            'The certificate has no name or current address by which other devices reach this machine. Renew it, or they will refuse it.',
          ),
        ),
      !access.enabled && h('p', { class: 'muted' }, 'Authentication is off, so devices need no user name or password.'),
      listener.tls && certificateAuthority(data.ca),
      needsCertificate &&
        h(
          'p',
          { class: 'notice' },
          'Each device also needs a certificate from the CA in ',
          code('tls.client_ca_file'),
          '.',
        ),
    ],
    needsPassword &&
      (data.passwords
        ? [
            'Create a user',
            fields(field('User', 'user', { placeholder: user })),
            command(['sudo', 'wayside', 'users', 'add', user], 'for the user'),
            h('p', { class: 'muted' }, 'Run this on the gateway. It prints the password.'),
          ]
        : [
            'Create a token',
            h(
              'p',
              null,
              'This broker has no ',
              code('auth.basic.htpasswd_file'),
              ', so a device sends a token as its password. ',
              'Create one with ',
              code('wayside token create'),
              ', and grant its role the permission to produce.',
            ),
          ]),
    kinds[listener.key].webSocket
      ? [
          'Connect',
          h('p', null, 'Give the client this URL.'),
          command(
            [`${kinds[listener.key].scheme}://${host.includes(':') ? `[${host}]` : host}:${listener.port}/mqtt`],
            'for the URL',
          ),
        ]
      : [
          'Publish a test message',
          fields(
            needsPassword && field('Password', 'password', { placeholder: 'Paste it here' }),
            field('MQTT topic', 'topic', { placeholder: topic }),
          ),
          command(words, 'to publish'),
          h(
            'p',
            { class: 'muted' },
            'The message then appears under ',
            h('a', { href: '#/topics' }, 'Topics'),
            '. If it does not, ',
            h('a', { href: '#/clients' }, 'Clients'),
            ' shows why the device was refused.',
          ),
        ],
  ]

  return [
    head,
    steps
      .filter(Boolean)
      .map(([name, ...content], i) =>
        h(
          'section',
          { key: name, class: 'connect', 'aria-labelledby': `step-${i}` },
          h('h2', { id: `step-${i}` }, `${i + 1}. ${name}`),
          content,
        ),
      ),
  ]
}

function certificateAuthority(pem) {
  if (!pem) {
    return h(
      'p',
      null,
      'Copy the certificate of the CA that issued ',
      code('tls.cert_file'),
      ' to the device, as ',
      code('ca.crt'),
      '. For a public CA, use ',
      code('--capath /etc/ssl/certs'),
      ' instead of ',
      code('--cafile'),
      '.',
    )
  }

  return h(
    'div',
    { class: 'actions' },
    h(
      'a',
      { class: 'button', download: 'ca.crt', href: `data:application/x-pem-file;base64,${btoa(pem)}` },
      'Download ca.crt',
    ),
    h('span', { class: 'muted' }, 'Copy it to the device, which verifies the gateway with it.'),
  )
}

/** command shows words as a shell command, with a button that copies it. */
function command(words, purpose) {
  const text =
    words.length === 1
      ? words[0]
      : words
          .flat()
          .filter((word) => word !== false)
          .map((word) => quote(String(word)))
          .join(' ')

  const copy = (event) => {
    // navigator.clipboard exists only with HTTPS or on loopback.
    getSelection().selectAllChildren(event.target.previousSibling)
    if (document.execCommand('copy')) {
      notify('ok', 'Copied.')
    }
  }

  return h(
    'div',
    { class: 'command' },
    h('pre', null, text),
    button('Copy', copy, { 'aria-label': `Copy the command ${purpose}` }),
  )
}
