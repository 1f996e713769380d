// The pages work without this script. It adds in-place refresh, navigation without a full
// reload, search as you type, and tooltips and zooming on the charts. Every state that it
// displays is a server-rendered page with its own URL.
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

// prepareCharts makes the median chart focusable for keyboard use. It moves each step's native
// tooltip into a data attribute, from which updateTooltip displays it.
function prepareCharts(page) {
  page.querySelector('#picture')?.setAttribute('tabindex', '0');
  for (const step of page.querySelectorAll('.dmt-step')) {
    step.dataset.text = step.textContent;
    step.replaceChildren();
  }
  return page;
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

// The charts. Hovering highlights the same time span in all of them. A click marks a step, and a
// horizontal drag zooms in, with a mouse or by touch. A vertical touch drag scrolls the page
// instead, and the browser then cancels the pointer.

const createOverlay = (kind) => {
  const element = document.createElement('div');
  element.className = kind;
  element.hidden = true;
  return document.body.appendChild(element);
};
const cursors = [createOverlay('cursor'), createOverlay('cursor')], tooltip = createOverlay('readout');
tooltip.setAttribute('role', 'status');

let hoveredSpan = null; // time span under the pointer: { from, to } in Unix seconds
let tooltipArea = null; // plot area in which the tooltip is shown
let pointerHeight = null; // height of the pointer in that area, from 0 at the bottom to 1 at the top
let dragStart = null; // start of the current drag: { area, x, time }

// plotAreas returns the plot area of each chart, starting with the median chart.
const plotAreas = () => [...document.querySelectorAll('.dmt-area')];
const areaOf = (event) => plotAreas().find((a) => a.closest('figure').contains(event.target));
const spanOf = (element) => ({ from: Number(element.dataset.from), to: Number(element.dataset.to) });
const stepsOf = (area) => [...area.parentNode.querySelectorAll('.dmt-step')];

function timeAt(area, x) {
  const box = area.getBoundingClientRect(), { from, to } = spanOf(area);
  return from + Math.min(1, Math.max(0, (x - box.left) / box.width)) * (to - from);
}

function heightAt(area, y) {
  const box = area.getBoundingClientRect();
  return Math.min(1, Math.max(0, (box.bottom - y) / box.height));
}

const stepAt = (area, time) => stepsOf(area).find((s) => Number(s.dataset.from) <= time && time < Number(s.dataset.to));
const formatLocalTime = (time) => new Date(time * 1000).toLocaleString('sv-SE', { timeZone: main.dataset.zone }); // the Swedish locale gives 2026-12-20 21:58:00
const formatUrlTime = (time) => new Date(time * 1000).toISOString().slice(0, 19) + 'Z';

// cellText describes the heat map cell under the pointer. The format of the data attributes is
// documented at encodeRowsForScript and encodeCellsForScript in package plot.
function cellText(area, step) {
  if (!area.dataset.rows || pointerHeight === null) return '';
  const rows = JSON.parse(area.dataset.rows), cells = step.dataset.cells.split(',');
  let first = rows.findIndex(([top]) => top >= pointerHeight), last = first;
  if (first < 0) return '';
  while (cells[first] === '^') first--;
  while (cells[last + 1] === '^') last++;
  const from = rows[first][1], to = rows[last][2], count = cells[first] || '0';
  const total = cells.reduce((sum, cell) => sum + (Number(cell.replace('~', '')) || 0), 0), n = Number(count.replace('~', ''));
  const share = Number((100 * n / total).toPrecision(2));
  return `\n${from === to ? from : `${from} to ${to}`}: ${count[0] === '~' ? 'about ' : ''}${n.toLocaleString('en')} (${share} %)`;
}

// updateTooltip highlights a time span and shows its tooltip. A null span hides both.
function updateTooltip(span = hoveredSpan, area = tooltipArea) {
  const shown = plotAreas();
  hoveredSpan = span;
  tooltipArea = shown.includes(area) ? area : shown[0];
  tooltip.hidden = !hoveredSpan || !tooltipArea;
  cursors.forEach((cursor, i) => {
    cursor.hidden = tooltip.hidden || !shown[i];
    if (!cursor.hidden) positionCursor(cursor, shown[i]);
  });
  if (tooltip.hidden) return;
  const within = stepsOf(tooltipArea).filter((s) => Number(s.dataset.from) < hoveredSpan.to && hoveredSpan.from < Number(s.dataset.to));
  if (hoveredSpan.from === hoveredSpan.to) tooltip.textContent = `${formatLocalTime(hoveredSpan.from)}\nno data`;
  else if (within.length === 1) tooltip.textContent = within[0].dataset.text + cellText(tooltipArea, within[0]);
  else tooltip.textContent = `${formatLocalTime(hoveredSpan.from)} to\n${formatLocalTime(hoveredSpan.to)}`;
  const { left, right } = cursors[shown.indexOf(tooltipArea)].getBoundingClientRect();
  const tooltipWidth = tooltip.offsetWidth, viewportWidth = document.documentElement.clientWidth;
  const x = right + 12 + tooltipWidth < viewportWidth ? right + 12 : left - 12 - tooltipWidth;
  const box = tooltipArea.getBoundingClientRect(), above = tooltipArea.dataset.rows && pointerHeight !== null ? (1 - pointerHeight) * (box.height - tooltip.offsetHeight) : 4;
  Object.assign(tooltip.style, { left: `${Math.max(4, Math.min(x, viewportWidth - tooltipWidth - 4)) + scrollX}px`, top: `${box.top + above + scrollY}px` });
}

// positionCursor places a highlight over the hovered time span in a plot area.
function positionCursor(cursor, area) {
  const box = area.getBoundingClientRect(), all = spanOf(area);
  const x = (time) => box.left + (Math.min(all.to, Math.max(all.from, time)) - all.from) / (all.to - all.from) * box.width;
  const left = x(hoveredSpan.from), width = Math.max(1, x(hoveredSpan.to) - left);
  Object.assign(cursor.style, { left: `${left + scrollX}px`, width: `${width}px`, top: `${box.top + scrollY}px`, height: `${box.height}px` });
}

function navigate(changes) {
  const address = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) address.searchParams.set(name, value);
    else address.searchParams.delete(name);
  }
  loadPage(address.href, 'push');
}

const zoomTo = ({ from, to }) => navigate({ from: formatUrlTime(Math.floor(from)), to: formatUrlTime(Math.ceil(to)), last: '', at: '' });
const markSpan = ({ from, to }) => navigate({ at: `${formatUrlTime(from)}/${formatUrlTime(to)}` });

addEventListener('pointerdown', (event) => {
  const area = event.isPrimary && !event.button && areaOf(event);
  dragStart = area ? { area, x: event.clientX, time: timeAt(area, event.clientX) } : null;
  if (area) event.preventDefault(); // do not select text while dragging
  else updateTooltip(null);
});

const isDrag = (event) => Math.abs(event.clientX - dragStart.x) > 5;

addEventListener('pointermove', (event) => {
  const area = dragStart?.area ?? areaOf(event);
  if (area) {
    pointerHeight = heightAt(area, event.clientY);
    const time = timeAt(area, event.clientX), step = stepAt(area, time);
    if (dragStart && isDrag(event)) updateTooltip({ from: Math.min(dragStart.time, time), to: Math.max(dragStart.time, time) }, area);
    else updateTooltip(step ? spanOf(step) : { from: time, to: time }, area);
  } else if (hoveredSpan && document.activeElement?.id !== 'picture') {
    updateTooltip(null);
  }
});

addEventListener('pointerup', (event) => {
  if (!dragStart) return;
  const { area, time } = dragStart, end = timeAt(area, event.clientX), step = stepAt(area, end), zoomed = isDrag(event);
  dragStart = null;
  if (zoomed) {
    updateTooltip(null);
    zoomTo({ from: Math.min(time, end), to: Math.max(time, end) });
  } else if (step) {
    pointerHeight = heightAt(area, event.clientY);
    updateTooltip(spanOf(step), area);
    markSpan(hoveredSpan);
  }
});

addEventListener('pointercancel', () => {
  dragStart = null;
  updateTooltip(null);
});

main.addEventListener('keydown', (event) => {
  const medians = plotAreas()[0];
  if (event.target.id !== 'picture' || !medians) return;
  const list = stepsOf(medians), by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (by && list.length) {
    const at = hoveredSpan ? list.findIndex((s) => Number(s.dataset.to) > hoveredSpan.from) : -1;
    const next = at < 0 ? (by > 0 ? 0 : list.length - 1) : Math.min(list.length - 1, Math.max(0, at + by));
    updateTooltip(spanOf(list[next]), medians);
  } else if (event.key === 'Enter' && hoveredSpan) {
    markSpan(hoveredSpan);
  } else if (event.key === 'Escape') {
    updateTooltip(null);
  } else {
    return;
  }
  event.preventDefault();
});
addEventListener('resize', () => updateTooltip());

prepareCharts(main);
scheduleRefresh();
if (changesPanel) startChanges();
