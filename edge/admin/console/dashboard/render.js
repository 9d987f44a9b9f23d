// A minimal virtual DOM. Unchanged nodes are not touched, so an update preserves focus, selection and scroll position.
// Strings always become text nodes, never HTML.

/**
 * h describes an element. Props that start with "on" are event handlers, key identifies the node, and all others are
 * attributes. An element with onrender manages its own children: the function gets the node after every update.
 */
export function h(tag, props, ...children) {
  return {
    tag,
    props: props ?? {},
    children: children.flat(Infinity).filter((child) => child != null && child !== false && child !== ''),
  }
}

/**
 * render updates the children of an element. A focused element with a data-name keeps the focus even if it has moved.
 */
export function render(element, ...children) {
  const name = document.activeElement?.dataset.name
  patch(element, h('', null, ...children).children)

  if (name !== undefined && document.activeElement?.dataset.name !== name) {
    const moved = [...element.querySelectorAll('[data-name]')].find((e) => e.dataset.name === name)
    moved?.focus({ preventScroll: true })
  }
}

function patch(parent, children) {
  // In a list of keyed elements, an insertion or a removal leaves the others alone.
  const keys = new Set(children.map((child) => child.props?.key))
  const isList = !keys.has(undefined)
  if (isList) {
    const removed = [...parent.childNodes].filter((node) => !keys.has(node.key))
    removed.forEach((node) => node.remove())
  }

  children.forEach((child, i) => {
    let node = parent.childNodes[i]
    if (!canReuse(node, child)) {
      const created = isText(child) ? document.createTextNode('') : create(child.tag, parent)
      if (node && !isList) {
        node.replaceWith(created)
      } else {
        parent.insertBefore(created, node ?? null)
      }

      node = created
    }

    patchNode(node, child)
  })

  while (parent.childNodes.length > children.length) {
    parent.lastChild.remove()
  }
}

const isText = (child) => typeof child !== 'object'

function canReuse(node, child) {
  if (isText(child)) {
    return node?.nodeType === Node.TEXT_NODE
  }

  return node?.localName === child.tag && node.key === child.props.key
}

function patchNode(node, child) {
  if (isText(child)) {
    if (node.data !== String(child)) {
      node.data = child
    }

    return
  }

  patchProps(node, child.props)
  if (child.props.onrender) {
    child.props.onrender(node)
  } else {
    patch(node, child.children)
  }
}

function create(tag, parent) {
  return tag === 'svg' || parent instanceof SVGElement
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag)
}

function patchProps(node, props) {
  const before = node.appliedProps ?? {}
  for (const name of Object.keys({ ...before, ...props })) {
    const value = props[name]
    if (name === 'key' || name.startsWith('on')) {
      node[name] = value ?? null
    } else if (value === before[name]) {
      continue
    } else if (value == null || value === false) {
      node.removeAttribute(name)
    } else {
      node.setAttribute(name, value === true ? '' : value)
    }
  }

  node.appliedProps = props
}
