// Puts descriptions of elements on the page. What is the same stays untouched, so that an update takes neither focus nor
// selection nor scroll position, and strings only ever become text.

/** h describes an element. Handlers are named as properties (onclick), all else is an attribute. */
export function h(tag, props, ...kids) {
  return { tag, props: props ?? {}, kids: kids.flat(Infinity).filter((kid) => kid != null && kid !== false && kid !== '') }
}

/** show makes an element's content what is described. Who has the focus keeps it, also when its row has moved. */
export function show(element, ...kids) {
  const name = document.activeElement?.dataset.name
  patch(element, h('', null, ...kids).kids)
  if (name !== undefined && document.activeElement?.dataset.name !== name) {
    const moved = [...element.querySelectorAll('[data-name]')].find((e) => e.dataset.name === name)
    moved?.focus({ preventScroll: true })
  }
}

function patch(parent, kids) {
  kids.forEach((kid, i) => {
    let node = parent.childNodes[i]
    const isText = typeof kid !== 'object'
    if (isText ? node?.nodeType !== Node.TEXT_NODE : node?.localName !== kid.tag || node.key !== kid.props.key) {
      const fresh = isText ? document.createTextNode('') : document.createElement(kid.tag)
      if (node) node.replaceWith(fresh)
      else parent.append(fresh)
      node = fresh
    }
    if (isText) {
      if (node.data !== String(kid)) node.data = kid
      return
    }
    adjust(node, kid.props)
    patch(node, kid.kids)
  })
  while (parent.childNodes.length > kids.length) parent.lastChild.remove()
}

function adjust(node, props) {
  const before = node.given ?? {}
  for (const name of Object.keys({ ...before, ...props })) {
    const value = props[name]
    if (name === 'key' || name.startsWith('on')) node[name] = value ?? null
    else if (value === before[name]) continue
    else if (value == null || value === false) node.removeAttribute(name)
    else node.setAttribute(name, value === true ? '' : value)
  }
  node.given = props
}
