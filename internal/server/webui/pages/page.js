// What this script adds to the pages, which are whole without it: it keeps them up to date
// in place, follows links within them without a jump, searches while somebody types, and
// reads times off the graphs. Everything that it shows is a page of the server at an
// address of its own.
'use strict';

const answerWithin = 20_000; // ms, more than the server takes for a page
const main = document.querySelector('main');
const notice = document.getElementById('notice');
let asking = null; // the request under way: a newer one takes its place
let timer = 0;
let typed = null; // the field that somebody has changed since the last request

// show asks for a page of this path and puts it in place of what is shown. how is 'push' or
// 'replace', for the history, or 'stay' for the same page anew.
async function show(address, how) {
  clearTimeout(timer);
  asking?.abort();
  typed = null;
  const mine = asking = new AbortController();
  const late = setTimeout(() => mine.abort(), answerWithin);
  try {
    const answer = await fetch(address, { signal: mine.signal });
    const text = await answer.text();
    const html = answer.headers.get('Content-Type')?.startsWith('text/html');
    if (html && new URL(answer.url).pathname !== location.pathname) {
      location.assign(answer.url); // to log in
      return;
    }
    const page = new DOMParser().parseFromString(text, 'text/html');
    if (!html || (how === 'stay' && !answer.ok)) throw new Error((page.querySelector('main > .bad') ?? page.body).textContent.slice(0, 300));
    if (how === 'push') history.pushState(null, '', address);
    if (how === 'replace') history.replaceState(null, '', address);
    document.title = page.title;
    Object.assign(main.dataset, page.querySelector('main').dataset);
    updateChildren(main, prepared(page.querySelector('main')));
    if (!dragged?.area.isConnected) dragged = null;
    notice.textContent = '';
    point();
  } catch (err) {
    if (asking !== mine) return;
    const why = err instanceof TypeError || err.name === 'AbortError' ? 'this member does not answer' : err.message.trim();
    notice.textContent = `Not up to date: ${why}. Trying again.`;
  } finally {
    clearTimeout(late);
    if (asking === mine) {
      asking = null;
      again();
    }
  }
}

// again looks for news after a while, and not before somebody looks at the page.
function again() {
  clearTimeout(timer);
  const seconds = Number(main.dataset.refresh);
  if (seconds > 0) timer = setTimeout(() => document.hidden || dragged ? again() : show(location.href, 'stay'), seconds * 1000);
}

// updateChildren makes the children of parent equal to those of source. It updates nodes in
// place, which preserves focus, scroll position and typed text.
//
// Children are paired by id, and by position between those with an id. So an element that
// holds such state needs an id if a sibling before it, such as an alarm, can come and go.
function updateChildren(parent, source) {
  const ids = new Set([...source.children].map((child) => child.id).filter(Boolean));
  const kept = new Map([...parent.children].filter((child) => ids.has(child.id)).map((child) => [child.id, child]));
  let next = parent.firstChild;
  const removeUntil = (end) => {
    while (next && next !== end) {
      const node = next;
      next = next.nextSibling;
      node.remove();
    }
  };
  for (const node of [...source.childNodes]) {
    if (kept.has(node.id)) removeUntil(kept.get(node.id));
    if (!next || (kept.has(next.id) && next.id !== node.id)) {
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
  // A menu stays open, and in its place.
  if (old.matches('details')) source.toggleAttribute('open', old.open);
  if (old.matches('.menu')) source.style.translate = old.style.translate;
  for (const { name } of [...old.attributes]) if (!source.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of source.attributes) {
    if (old.getAttribute(name) === value) continue;
    old.setAttribute(name, value);
    if (name === 'value' && old !== typed) old.value = value;
  }
  updateChildren(old, source);
}

// prepared makes the picture one that can be pointed at, also by keys. What browsers would
// show under the pointer, the readout shows.
function prepared(page) {
  page.querySelector('#picture')?.setAttribute('tabindex', '0');
  for (const step of page.querySelectorAll('.dmt-step')) {
    step.dataset.text = step.textContent;
    step.replaceChildren();
  }
  return page;
}

// Links and forms, whose addresses are the same with and without this script.

function addressOf(form) {
  const fields = [...new FormData(form)].filter(([, value]) => value !== '');
  return `${form.getAttribute('action')}?${new URLSearchParams(fields)}`;
}

main.addEventListener('click', (event) => {
  const link = event.target.closest('a[href]');
  if (!link || event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  if (link.origin !== location.origin || link.pathname !== location.pathname) return;
  event.preventDefault();
  clearTimeout(typing);
  closeMenu();
  show(link.href, 'push');
});

// closeMenu closes the open menu of label values, and keeps the focus visible.
function closeMenu() {
  const menu = main.querySelector('details[open]');
  if (menu?.contains(document.activeElement)) menu.querySelector('summary').focus();
  menu?.removeAttribute('open');
}

addEventListener('click', (event) => event.target.closest('details') || closeMenu());
addEventListener('keydown', (event) => event.key === 'Escape' && closeMenu());
main.addEventListener('toggle', ({ target }) => {
  const menu = target.open && target.querySelector('.menu');
  if (!menu) return;
  menu.style.translate = ''; // a menu at the end of a line must not leave the screen
  menu.style.translate = `${Math.min(0, document.documentElement.clientWidth - 8 - menu.getBoundingClientRect().right)}px`;
}, true);

main.addEventListener('submit', (event) => {
  if (event.target.method !== 'get') return;
  event.preventDefault();
  show(addressOf(event.target), 'push');
});

let typing = 0;
main.addEventListener('input', (event) => {
  typed = event.target;
  const form = event.target.form;
  if (!form?.hasAttribute('data-typing')) return;
  clearTimeout(typing);
  typing = setTimeout(() => show(addressOf(form), 'replace'), 150);
});

addEventListener('popstate', () => show(location.href, 'back'));
document.addEventListener('visibilitychange', () => document.hidden || main.dataset.refresh === '0' || show(location.href, 'stay'));

// The graphs: what is pointed at is a span of time, which all of them show. A click leads to
// the page of a step, a drag to that of the time dragged over, by mouse as by finger. A
// finger that moves up or down scrolls the page instead, and the browser takes the pointer
// back.

const floating = (kind) => {
  const element = document.createElement('div');
  element.className = kind;
  element.hidden = true;
  return document.body.appendChild(element);
};
const cursors = [floating('cursor'), floating('cursor')], readout = floating('readout');
readout.setAttribute('role', 'status');

let pointed = null; // { from, to } in unix seconds
let beside = null; // the area that the readout is in
let height = null; // of the pointer in that area, from 0 at the bottom to 1
let dragged = null; // where a drag began: { area, x, time }

// areas are the parts inside the axes of the graphs, the medians first.
const areas = () => [...document.querySelectorAll('.dmt-area')];
const areaOf = (event) => areas().find((a) => a.closest('figure').contains(event.target));
const spanOf = (element) => ({ from: Number(element.dataset.from), to: Number(element.dataset.to) });
const steps = (area) => [...area.parentNode.querySelectorAll('.dmt-step')];

function timeAt(area, x) {
  const box = area.getBoundingClientRect(), { from, to } = spanOf(area);
  return from + Math.min(1, Math.max(0, (x - box.left) / box.width)) * (to - from);
}

function heightAt(area, y) {
  const box = area.getBoundingClientRect();
  return Math.min(1, Math.max(0, (box.bottom - y) / box.height));
}

const stepAt = (area, time) => steps(area).find((s) => Number(s.dataset.from) <= time && time < Number(s.dataset.to));
const clock = (time) => new Date(time * 1000).toLocaleString('sv-SE', { timeZone: main.dataset.zone }); // 2026-12-20 21:58:00
const inAddress = (time) => new Date(time * 1000).toISOString().slice(0, 19) + 'Z';

// cellText describes the cell of a heat map under the pointer. Package plot documents the
// attributes, at rowData and cellData.
function cellText(area, step) {
  if (!area.dataset.rows || height === null) return '';
  const rows = JSON.parse(area.dataset.rows), cells = step.dataset.cells.split(',');
  let first = rows.findIndex(([top]) => top >= height), last = first;
  if (first < 0) return '';
  while (cells[first] === '^') first--;
  while (cells[last + 1] === '^') last++;
  const from = rows[first][1], to = rows[last][2], count = cells[first] || '0';
  const total = cells.reduce((sum, cell) => sum + (Number(cell.replace('~', '')) || 0), 0), n = Number(count.replace('~', ''));
  const share = Number((100 * n / total).toPrecision(2));
  return `\n${from === to ? from : `${from} to ${to}`}: ${count[0] === '~' ? 'about ' : ''}${n.toLocaleString('en')} (${share} %)`;
}

// point shows what is pointed at, or nothing.
function point(span = pointed, area = beside) {
  const shown = areas();
  pointed = span;
  beside = shown.includes(area) ? area : shown[0];
  readout.hidden = !pointed || !beside;
  cursors.forEach((cursor, i) => {
    cursor.hidden = readout.hidden || !shown[i];
    if (!cursor.hidden) cover(cursor, shown[i]);
  });
  if (readout.hidden) return;
  const within = steps(beside).filter((s) => Number(s.dataset.from) < pointed.to && pointed.from < Number(s.dataset.to));
  if (pointed.from === pointed.to) readout.textContent = `${clock(pointed.from)}\nno data`;
  else if (within.length === 1) readout.textContent = within[0].dataset.text + cellText(beside, within[0]);
  else readout.textContent = `${clock(pointed.from)} to\n${clock(pointed.to)}`;
  const { left, right } = cursors[shown.indexOf(beside)].getBoundingClientRect();
  const wide = readout.offsetWidth, room = document.documentElement.clientWidth;
  const x = right + 12 + wide < room ? right + 12 : left - 12 - wide;
  const box = beside.getBoundingClientRect(), above = beside.dataset.rows && height !== null ? (1 - height) * (box.height - readout.offsetHeight) : 4;
  Object.assign(readout.style, { left: `${Math.max(4, Math.min(x, room - wide - 4)) + scrollX}px`, top: `${box.top + above + scrollY}px` });
}

// cover lays a cursor over what is pointed at in an area.
function cover(cursor, area) {
  const box = area.getBoundingClientRect(), all = spanOf(area);
  const x = (time) => box.left + (Math.min(all.to, Math.max(all.from, time)) - all.from) / (all.to - all.from) * box.width;
  const left = x(pointed.from), width = Math.max(1, x(pointed.to) - left);
  Object.assign(cursor.style, { left: `${left + scrollX}px`, width: `${width}px`, top: `${box.top + scrollY}px`, height: `${box.height}px` });
}

function go(changes) {
  const address = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) address.searchParams.set(name, value);
    else address.searchParams.delete(name);
  }
  show(address.href, 'push');
}

const zoom = ({ from, to }) => go({ from: inAddress(Math.floor(from)), to: inAddress(Math.ceil(to)), last: '', at: '' });
const mark = ({ from, to }) => go({ at: `${inAddress(from)}/${inAddress(to)}` });

addEventListener('pointerdown', (event) => {
  const area = event.isPrimary && !event.button && areaOf(event);
  dragged = area ? { area, x: event.clientX, time: timeAt(area, event.clientX) } : null;
  if (area) event.preventDefault(); // no selection of text
  else point(null);
});

const far = (event) => Math.abs(event.clientX - dragged.x) > 5;

addEventListener('pointermove', (event) => {
  const area = dragged?.area ?? areaOf(event);
  if (area) {
    height = heightAt(area, event.clientY);
    const time = timeAt(area, event.clientX), step = stepAt(area, time);
    if (dragged && far(event)) point({ from: Math.min(dragged.time, time), to: Math.max(dragged.time, time) }, area);
    else point(step ? spanOf(step) : { from: time, to: time }, area);
  } else if (pointed && document.activeElement?.id !== 'picture') {
    point(null);
  }
});

addEventListener('pointerup', (event) => {
  if (!dragged) return;
  const { area, time } = dragged, end = timeAt(area, event.clientX), step = stepAt(area, end), zoomed = far(event);
  dragged = null;
  if (zoomed) {
    point(null);
    zoom({ from: Math.min(time, end), to: Math.max(time, end) });
  } else if (step) {
    height = heightAt(area, event.clientY);
    point(spanOf(step), area);
    mark(pointed);
  }
});

addEventListener('pointercancel', () => {
  dragged = null;
  point(null);
});

main.addEventListener('keydown', (event) => {
  const medians = areas()[0];
  if (event.target.id !== 'picture' || !medians) return;
  const list = steps(medians), by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (by && list.length) {
    const at = pointed ? list.findIndex((s) => Number(s.dataset.to) > pointed.from) : -1;
    const next = at < 0 ? (by > 0 ? 0 : list.length - 1) : Math.min(list.length - 1, Math.max(0, at + by));
    point(spanOf(list[next]), medians);
  } else if (event.key === 'Enter' && pointed) {
    mark(pointed);
  } else if (event.key === 'Escape') {
    point(null);
  } else {
    return;
  }
  event.preventDefault();
});
addEventListener('resize', () => point());

prepared(main);
again();
