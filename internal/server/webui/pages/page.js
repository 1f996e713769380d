// The pages work without this script. It adds in-place refresh, navigation without a full
// reload, and search as you type. Every state that it displays is a server-rendered page with its
// own URL. The server appends charts.js to it.
'use strict';

const requestTimeoutMs = 20_000; // longer than the server's timeout for a page
const main = document.querySelector('main');
const notice = document.getElementById('notice');
let pendingRequest = null; // AbortController of the current request; a newer request aborts it
let refreshTimer = 0;
let editedInput = null; // input that the user has edited since the last request

// loadPage fetches a page with the current path and updates the document to match it. mode is
// 'push' or 'replace' to change the history, 'back' after history navigation, or 'stay' to
// refresh the current page.
async function loadPage(address, mode) {
  clearTimeout(refreshTimer);
  pendingRequest?.abort();
  editedInput = null;
  const request = pendingRequest = new AbortController();
  const timeoutTimer = setTimeout(() => request.abort(), requestTimeoutMs);
  try {
    const response = await fetch(withFiguresTime(address, mode), { signal: request.signal });
    const text = await response.text();
    const html = response.headers.get('Content-Type')?.startsWith('text/html');
    if (html && new URL(response.url).pathname !== location.pathname) {
      location.assign(response.url); // redirected to the login page
      return;
    }
    const page = new DOMParser().parseFromString(text, 'text/html');
    if (!html || (mode === 'stay' && !response.ok)) throw new Error((page.querySelector('main > .bad') ?? page.body).textContent.slice(0, 300));
    if (mode === 'push') history.pushState(null, '', address);
    if (mode === 'replace') history.replaceState(null, '', address);
    document.title = page.title;
    Object.assign(main.dataset, page.querySelector('main').dataset);
    updateChildren(main, prepareCharts(page.querySelector('main')));
    if (!dragStart?.area.isConnected) dragStart = null;
    notice.textContent = '';
    updateTooltip();
  } catch (err) {
    if (pendingRequest !== request) return;
    const reason = err instanceof TypeError || err.name === 'AbortError' ? 'this member is not responding' : err.message.trim();
    notice.textContent = `Not up to date: ${reason}. Retrying.`;
  } finally {
    clearTimeout(timeoutTimer);
    if (pendingRequest === request) {
      pendingRequest = null;
      scheduleRefresh();
    }
  }
}

// withFiguresTime tells the first page how long it may compute figures. A keystroke must be quick.
// A refresh may take longer, because the previous figures remain visible.
function withFiguresTime(address, mode) {
  const url = new URL(address, location.href), choice = { replace: 'quick', stay: 'all' }[mode];
  if (choice && url.pathname.endsWith('/')) url.searchParams.set('figures', choice);
  return url;
}

// scheduleRefresh starts the refresh timer. The refresh is postponed while the tab is hidden or
// the user is dragging. A table that lacks figures is refreshed after a pause in typing.
function scheduleRefresh() {
  clearTimeout(refreshTimer);
  const lacksFigures = main.querySelector('[data-incomplete]') && !notice.textContent;
  const seconds = lacksFigures ? 0.5 : Number(main.dataset.refresh);
  if (seconds > 0) refreshTimer = setTimeout(() => document.hidden || dragStart ? scheduleRefresh() : loadPage(location.href, 'stay'), seconds * 1000);
}

// updateChildren makes the children of parent equal to those of source. It updates nodes in
// place, which preserves focus, scroll position and typed text.
//
// Children with an id are matched by id, and the others by their position between those. An
// element with such state therefore needs an id if an earlier sibling, such as an alarm, can
// appear or disappear.
function updateChildren(parent, source) {
  const ids = new Set([...source.children].map((child) => child.id).filter(Boolean));
  const existingById = new Map([...parent.children].filter((child) => ids.has(child.id)).map((child) => [child.id, child]));
  let next = parent.firstChild;
  const removeUntil = (end) => {
    while (next && next !== end) {
      const node = next;
      next = next.nextSibling;
      node.remove();
    }
  };
  for (const node of [...source.childNodes]) {
    if (existingById.has(node.id)) removeUntil(existingById.get(node.id));
    if (!next || (existingById.has(next.id) && next.id !== node.id)) {
      parent.insertBefore(node, next);
      continue;
    }
    const old = next;
    next = next.nextSibling;
    updateNode(old, node);
  }
  removeUntil(null);
}

// updateNode makes old equal to source, or replaces it if it is a different kind of node.
function updateNode(old, source) {
  if (old.nodeName !== source.nodeName || old.id !== source.id) return old.replaceWith(source);
  if (source.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== source.nodeValue) old.nodeValue = source.nodeValue;
    return;
  }
  if (old.matches('[data-source]')) return; // loadChanges fills it
  // Keep an open menu open and in position.
  if (old.matches('details')) source.toggleAttribute('open', old.open);
  if (old.matches('.menu')) source.style.translate = old.style.translate;
  for (const { name } of [...old.attributes]) if (!source.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of source.attributes) {
    if (old.getAttribute(name) === value) continue;
    old.setAttribute(name, value);
    if (name === 'value' && old !== editedInput) old.value = value;
  }
  updateChildren(old, source);
}

// The changes on the first page. Finding them can take seconds, so they have their own request and
// their own timer, which no search or refresh affects.

const changesPanel = main.querySelector('#changes[data-source]');
const changesRetrySeconds = 120;
const changesHeightKey = `dmt changes ${location.pathname} ${innerWidth}`;

// tabStorage returns the session storage, or a substitute if the browser forbids its use.
function tabStorage() {
  try {
    return sessionStorage ?? {};
  } catch {
    return {};
  }
}

// startChanges reserves the height that the list had last, so that the metrics below do not move when
// it arrives.
function startChanges() {
  changesPanel.style.minHeight = tabStorage()[changesHeightKey] ?? '';
  changesPanel.firstElementChild.textContent = 'Searching…';
  loadChanges();
}

// loadChanges copies the list from the page of changes, and repeats that as often as that page would
// refresh itself. A hidden tab waits until it is visible.
async function loadChanges() {
  if (document.hidden) return document.addEventListener('visibilitychange', loadChanges, { once: true });

  let seconds = changesRetrySeconds;
  try {
    const response = await fetch(changesPanel.dataset.source, { signal: AbortSignal.timeout(requestTimeoutMs) });
    const page = new DOMParser().parseFromString(await response.text(), 'text/html');
    updateChildren(changesPanel, page.getElementById('changes'));
    seconds = Number(page.querySelector('main').dataset.refresh) || seconds;
  } catch {
    changesPanel.innerHTML = '<p class="bad">The changes could not be loaded. <a href="./changes">Try again</a></p>';
  }

  changesPanel.style.minHeight = '';
  tabStorage()[changesHeightKey] = `${changesPanel.getBoundingClientRect().height}px`;
  setTimeout(loadChanges, seconds * 1000);
}

// Links and forms. They lead to the same URLs with and without this script.

function urlOf(form) {
  const fields = [...new FormData(form)].filter(([, value]) => value !== '');
  return `${form.getAttribute('action')}?${new URLSearchParams(fields)}`;
}

main.addEventListener('click', (event) => {
  const link = event.target.closest('a[href]');
  if (!link || event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  if (link.origin !== location.origin || link.pathname !== location.pathname) return;
  event.preventDefault();
  clearTimeout(searchTimer);
  closeMenu();
  loadPage(link.href, 'push');
});

// closeMenu closes the open menu. If the focus was inside, it moves to the menu's button. The form of
// the query stays open, because it covers nothing.
function closeMenu() {
  const menu = main.querySelector('details[name=menu][open]');
  if (menu?.contains(document.activeElement)) menu.querySelector('summary').focus();
  menu?.removeAttribute('open');
}

addEventListener('click', (event) => event.target.closest('details[name=menu]') || closeMenu());
addEventListener('keydown', (event) => event.key === 'Escape' && closeMenu());
main.addEventListener('toggle', ({ target }) => {
  const menu = target.open && target.querySelector('.menu');
  if (!menu) return;
  menu.style.translate = ''; // measure the menu unshifted, then shift it left to keep it on the screen
  menu.style.translate = `${Math.min(0, document.documentElement.clientWidth - 8 - menu.getBoundingClientRect().right)}px`;
}, true);

main.addEventListener('submit', (event) => {
  if (event.target.method !== 'get') return;
  event.preventDefault();
  loadPage(urlOf(event.target), 'push');
});

let searchTimer = 0;
main.addEventListener('input', (event) => {
  editedInput = event.target;
  const form = event.target.form;
  if (!form?.hasAttribute('data-typing')) return;
  clearTimeout(searchTimer);
  clearTimeout(refreshTimer);
  searchTimer = setTimeout(() => loadPage(urlOf(form), 'replace'), 150);
});

addEventListener('popstate', () => loadPage(location.href, 'back'));
document.addEventListener('visibilitychange', () => document.hidden || main.dataset.refresh === '0' || loadPage(location.href, 'stay'));

scheduleRefresh();
if (changesPanel) startChanges();
