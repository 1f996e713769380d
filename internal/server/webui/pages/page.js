// The pages work without this script. It adds in-place refresh, navigation without a full
// reload, and search as you type. Every state that it displays is a server-rendered page with its
// own URL. The server appends charts.js to it.
'use strict';

const requestTimeoutMs = 20_000; // longer than the server's timeout for a page
const retrySeconds = 3; // after a failed request that the user has made
const checkSeconds = 10; // between checks of the access, and after a failed request for the changes
const scriptAddress = document.currentScript.src;
const main = document.querySelector('main');
const notice = document.getElementById('notice');
const loading = document.getElementById('loading');
let pendingRequest = null; // AbortController of the current request; a newer request aborts it
let wantedPage = null; // { address, mode } that the user has chosen, until it is shown
let refreshTimer = 0;
let editedInput = null; // input that the user has edited since choosing that page

// loadPage shows a page, and retries until it has. mode is 'push' or 'replace'
// to change the history, or 'back' after history navigation.
function loadPage(address, mode) {
  wantedPage = { address: new URL(address, location.href).href, mode };
  editedInput = null;
  refresh();
}

// refresh requests the wanted page, or else the current one.
async function refresh() {
  const { address, mode } = wantedPage ?? { address: location.href, mode: 'stay' };
  clearTimeout(refreshTimer);
  pendingRequest?.abort();
  const request = pendingRequest = new AbortController();

  // A quick response should not flicker, and nobody waits for a refresh.
  const loadingTimer = setTimeout(() => { loading.textContent = 'Loading…'; }, mode === 'stay' ? 5000 : 200);
  try {
    // The browser loads a page with another path itself, but only once the server responds. Otherwise it
    // would replace this page with an error of its own.
    const isOtherPath = new URL(address).pathname !== location.pathname;
    const { page, response } = isOtherPath ? await probeServer(request.signal) : await fetchPage(withFiguresTime(address, mode), request.signal);
    if (pendingRequest !== request) return;

    // In an outage the previous data is worth more than an error. But it must go after a denial, and
    // the user must see why a chosen query is too slow or too large.
    const isOutage = response.status === 503 || (mode === 'stay' && (response.status >= 500 || response.status === 429));
    if (page && isOutage && !main.querySelector('#error')) {
      throw new Error(page.querySelector('main > .bad, #changes > .bad')?.textContent, { cause: response });
    }

    wantedPage = null;
    notice.textContent = '';
    if (page) showPage(page, address, mode);
    else if (address === location.href) location.reload();
    else location.assign(address);
  } catch (err) {
    if (pendingRequest !== request) return;
    const subject = mode === 'stay' ? 'Not up to date' : 'Your choice is not shown yet';
    notice.textContent = `${subject}. ${err.message.replace(/\.?\s*$/, '.')} Retrying.`;

    // The server's page has the ways on, such as a partial result.
    if (err.cause) notice.append(' ', Object.assign(document.createElement('a'), { href: address, textContent: 'Details' }));
  } finally {
    clearTimeout(loadingTimer);
    if (pendingRequest === request) {
      pendingRequest = null;
      loading.textContent = '';
      scheduleRefresh();
    }
  }
}

// send returns a response and its text. Like its callers, it throws errors with a sentence for the user.
async function send(address, method, signal) {
  const signals = [signal, AbortSignal.timeout(requestTimeoutMs)].filter(Boolean);
  try {
    const response = await fetch(address, { method, redirect: 'manual', signal: AbortSignal.any(signals) });
    return { response, text: await response.text(), isRedirect: response.type === 'opaqueredirect' };
  } catch {
    throw new Error('The server is not responding.');
  }
}

const noPageError = ({ status }) => new Error(`The response is no page, and has the status ${status}.`);

// fetchPage returns a response and its document. There is no document if the server redirects, as
// to a login, which the browser must follow itself.
async function fetchPage(address, signal) {
  const { response, text, isRedirect } = await send(address, 'GET', signal);
  if (isRedirect) return { response };

  const page = new DOMParser().parseFromString(text, 'text/html');
  if (!page.querySelector('main[data-refresh]')) throw noPageError(response);
  return { page, response };
}

// probeServer fails unless the server responds. It requests this script, which needs no token and no leader.
async function probeServer(signal) {
  const { response } = await send(scriptAddress, 'HEAD', signal);
  if (response.status >= 500) throw noPageError(response);
  return { response };
}

// showPage makes the document match a page.
function showPage(page, address, mode) {
  const isChoice = mode === 'push' || mode === 'back';
  if (mode === 'push' && address !== location.href) history.pushState(null, '', address);
  if (mode === 'replace') history.replaceState(null, '', address);
  if (mode === 'push' && page.title !== document.title) scrollTo(0, 0); // the page has another subject

  document.title = page.title;
  Object.assign(main.dataset, page.querySelector('main').dataset);
  updateChildren(main, prepareCharts(page.querySelector('main')));

  // Text that was typed but not sent is no part of this page.
  for (const input of isChoice ? main.querySelectorAll('input') : []) {
    if (input !== editedInput) input.value = input.defaultValue;
  }

  if (!dragStart?.area.isConnected) dragStart = null;
  updateTooltip();
  startChanges();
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
  const seconds = wantedPage ? retrySeconds : lacksFigures ? 0.5 : Number(main.dataset.refresh);
  if (seconds > 0) refreshTimer = setTimeout(() => document.hidden || dragStart ? scheduleRefresh() : refresh(), seconds * 1000);
}

// checkAccess leaves a page that refreshes rarely or never, once its session or token has ended.
async function checkAccess() {
  if (document.hidden || main.dataset.checkAccess !== 'true') return;
  const address = new URL(location.href);
  address.searchParams.set('only', 'access');

  // An outage ends no session, and the page states the time of its data.
  const result = await send(address, 'GET').catch(() => null);
  if (result?.isRedirect || [401, 403].includes(result?.response.status)) location.reload();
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

let changesPanel = null;
const changesHeightKey = `dmt changes ${location.pathname} ${innerWidth}`;

// tabStorage returns the session storage, or a substitute if the browser forbids its use.
function tabStorage() {
  try {
    return sessionStorage ?? {};
  } catch {
    return {};
  }
}

// startChanges fills a panel that is new in the document. It reserves the height that the list had
// last, so that the metrics below do not move when it arrives.
function startChanges() {
  const panel = main.querySelector('#changes[data-source]');
  if (!panel || panel === changesPanel) return;
  changesPanel = panel;
  panel.style.minHeight = tabStorage()[changesHeightKey] ?? '';
  panel.firstElementChild.textContent = 'Searching…';
  loadChanges(panel);
}

// loadChanges copies the list from the page of changes, and repeats that as often as that page would
// refresh itself. A hidden tab waits until it is visible.
async function loadChanges(panel) {
  if (!panel.isConnected) return;
  if (document.hidden) return document.addEventListener('visibilitychange', () => loadChanges(panel), { once: true });

  let seconds = checkSeconds;
  try {
    const { page } = await fetchPage(panel.dataset.source);
    updateChildren(panel, page.getElementById('changes'));
    seconds = Number(page.querySelector('main').dataset.refresh) || seconds;
  } catch {
    panel.innerHTML = '<p class="bad">The <a href="./changes">changes</a> could not be loaded. Retrying.</p>';
  }

  panel.style.minHeight = '';
  tabStorage()[changesHeightKey] = `${panel.getBoundingClientRect().height}px`;
  setTimeout(loadChanges, seconds * 1000, panel);
}

// Links and forms. They lead to the same URLs with and without this script.

function urlOf(form) {
  const fields = [...new FormData(form)].filter(([, value]) => value !== '');
  return `${form.getAttribute('action')}?${new URLSearchParams(fields)}`;
}

main.addEventListener('click', (event) => {
  const link = event.target.closest('a[href]');
  if (!link || event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  if (link.origin !== location.origin) return;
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
document.addEventListener('visibilitychange', () => {
  checkAccess();
  if (!document.hidden && !pendingRequest && (wantedPage || main.dataset.refresh !== '0')) refresh();
});

setInterval(checkAccess, checkSeconds * 1000);
scheduleRefresh();
startChanges();
