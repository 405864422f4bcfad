// Keeps the dashboard up to date: the server sends the parts that have changed as HTML.
const main = document.querySelector('main')
const search = () => document.getElementById('q')
let last = main.dataset.last
let stream

// Milliseconds without an update after which the page says that it is out of date. Updates usually come every 5 seconds.
const SILENCE = 20000
let updated = new Date()
let watchdog

// Replace the verdict, which is no longer known. The next update restores it.
function warn(reason) {
  document.body.classList.add('stale')
  document.querySelector('.mark').classList.add('needs')
  const headline = document.getElementById('headline')
  const text = `Out of date since ${updated.toISOString().slice(11, 19)} UTC: ${reason}`
  if (headline.textContent !== text) headline.replaceChildren(Object.assign(document.createElement('span'), { className: 'bad', textContent: text }))
  last = ''
}

// Start again after a silence. A new stream begins with all parts of the page.
function watch() {
  clearTimeout(watchdog)
  if (document.hidden) return
  watchdog = setTimeout(() => {
    if (!document.body.classList.contains('stale')) warn('the node sends no updates')
    follow()
  }, SILENCE)
}

function failed() {
  // The browser gives up if it gets an error instead of a stream, such as for a session that has ended.
  const refused = stream.readyState === EventSource.CLOSED
  warn(refused ? 'updates were refused; reload the page' : 'the node does not answer')
  stream.close()
  clearTimeout(watchdog)
  watchdog = setTimeout(follow, refused ? SILENCE : 3000)
}

// Change an element into another one, but keep those that are the same, so that nothing loses the focus.
function update(old, made) {
  if (old.isEqualNode(made)) return
  if (old.nodeType !== 1 || old.nodeName !== made.nodeName || old.id !== made.id) return old.replaceWith(made)
  for (const { name } of [...old.attributes]) if (!made.hasAttribute(name)) old.removeAttribute(name)
  for (const { name, value } of made.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value)
  // Rows move with their names.
  const rows = new Map([...old.children].filter(each => each.id).map(each => [each.id, each]))
  let place = old.firstChild
  for (const node of [...made.childNodes]) {
    const unnamed = place?.id ? null : place
    const same = node.id ? rows.get(node.id) : unnamed
    if (!same) {
      old.insertBefore(node, place)
      continue
    }
    if (same === place) place = place.nextSibling
    else old.insertBefore(same, place)
    update(same, node)
  }
  while (place) {
    const next = place.nextSibling
    place.remove()
    place = next
  }
}

function show({ data, lastEventId }) {
  last = lastEventId
  updated = new Date()
  document.body.classList.remove('stale')
  watch()
  const focused = document.activeElement
  for (const [id, html] of Object.entries(JSON.parse(data))) {
    const template = document.createElement('template')
    template.innerHTML = html
    update(document.getElementById(id), template.content.firstElementChild)
  }
  if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true })
}

function follow() {
  stream?.close()
  stream = null
  watch()
  if (document.hidden) return
  const query = new URLSearchParams(location.search)
  if (last) query.set('last', last)
  stream = new EventSource(`/dashboard/events?${query}`)
  stream.onmessage = show
  stream.onerror = failed
}

document.addEventListener('visibilitychange', follow)
document.addEventListener('keydown', event => {
  if (event.key === '/' && !event.ctrlKey && !event.metaKey && !event.altKey && !event.target.closest('input')) {
    event.preventDefault()
    search().focus()
  }
})
// Search while typing, without another page.
let typing
document.addEventListener('input', event => {
  if (event.target !== search()) return
  clearTimeout(typing)
  typing = setTimeout(() => {
    const query = new URLSearchParams(new FormData(search().form))
    history.replaceState(null, '', `?${query}`)
    last = ''
    follow()
  }, 150)
})
follow()
