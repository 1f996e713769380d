// The charts. Hovering highlights the same time span in all of them. A click marks a step, and a
// horizontal drag zooms in, with a mouse or by touch. A vertical touch drag scrolls the page
// instead, and the browser then cancels the pointer. A tap shows the tooltip that hovering would.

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
let hoveredCell = null; // cell of the week under the pointer; it excludes hoveredSpan
let lastMark = null; // pointerup event that marked a step

const doubleClickMs = 500; // the default of Windows and macOS
const doubleClickPixels = 24; // two taps of a finger can be this far apart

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

// cellAt returns the cell of the week at the pointer. The nearest one counts, because a finger also hits
// the gaps between them.
function cellAt({ target, clientX, clientY }) {
  const grid = target.closest?.('figure')?.querySelector('.dmt-cells');
  if (!grid) return null;
  const cells = grid.querySelectorAll('rect');
  const first = cells[0].getBoundingClientRect(), last = cells[cells.length - 1].getBoundingClientRect();
  const row = Math.round(6 * (clientY - first.top - first.height / 2) / (last.top - first.top));
  const hour = Math.round(23 * (clientX - first.left - first.width / 2) / (last.left - first.left));
  return row >= 0 && row < 7 && hour >= 0 && hour < 24 ? cells[24 * row + hour] : null;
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

// updateTooltip highlights a time span and shows its tooltip. A null span hides both. Without arguments, it
// redraws the current tooltip, also that of a cell.
function updateTooltip(span, area = tooltipArea) {
  if (span === undefined && hoveredCell?.isConnected) return showCell(hoveredCell);
  const shown = plotAreas();
  hoveredCell = null;
  if (span !== undefined) hoveredSpan = span;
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
  const box = tooltipArea.getBoundingClientRect(), followsPointer = tooltipArea.dataset.rows && pointerHeight !== null;
  positionTooltip(cursors[shown.indexOf(tooltipArea)], (height) => box.top + (followsPointer ? (1 - pointerHeight) * (box.height - height) : 4));
}

// showCell highlights a cell of the week, and shows its tooltip above it, where no finger covers it.
function showCell(cell) {
  updateTooltip(null);
  hoveredCell = cell;
  const box = cell.getBoundingClientRect();
  Object.assign(cursors[0].style, { left: `${box.left + scrollX}px`, width: `${box.width}px`, top: `${box.top + scrollY}px`, height: `${box.height}px` });
  cursors[0].hidden = tooltip.hidden = false;
  tooltip.textContent = cell.dataset.text;
  positionTooltip(cursors[0], (height) => box.top > height + 8 ? box.top - height - 4 : box.bottom + 4);
}

// positionTooltip places the tooltip beside a highlight, within the screen. topFor returns its top for its height.
function positionTooltip(cursor, topFor) {
  // The previous position would limit the width, and a long name could exceed the screen.
  const viewportWidth = document.documentElement.clientWidth;
  Object.assign(tooltip.style, { left: 0, maxWidth: `${viewportWidth - 8}px` });

  const { left, right } = cursor.getBoundingClientRect(), width = tooltip.offsetWidth;
  const x = right + 12 + width < viewportWidth ? right + 12 : left - 12 - width;
  Object.assign(tooltip.style, { left: `${Math.max(4, Math.min(x, viewportWidth - width - 4)) + scrollX}px`, top: `${topFor(tooltip.offsetHeight) + scrollY}px` });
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
  const cell = cellAt(event);
  if (area) event.preventDefault(); // do not select text while dragging
  else if (cell) showCell(cell);
  else updateTooltip(null);
});

const isDrag = (event) => Math.abs(event.clientX - dragStart.x) > 5;
const isSecondClick = (event) => lastMark && event.timeStamp - lastMark.timeStamp < doubleClickMs &&
  Math.hypot(event.clientX - lastMark.clientX, event.clientY - lastMark.clientY) < doubleClickPixels;

addEventListener('pointermove', (event) => {
  const area = dragStart?.area ?? areaOf(event), cell = cellAt(event);
  if (area) {
    pointerHeight = heightAt(area, event.clientY);
    const time = timeAt(area, event.clientX), step = stepAt(area, time);
    if (dragStart && isDrag(event)) updateTooltip({ from: Math.min(dragStart.time, time), to: Math.max(dragStart.time, time) }, area);
    else updateTooltip(step ? spanOf(step) : { from: time, to: time }, area);
  } else if (cell) {
    showCell(cell);
  } else if (hoveredCell || (hoveredSpan && document.activeElement?.id !== 'picture')) {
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
  } else if (isSecondClick(event)) {
    // Steps are narrow and the first click can move the chart, so this one could mark another step.
  } else if (step) {
    pointerHeight = heightAt(area, event.clientY);
    updateTooltip(spanOf(step), area);
    markSpan(hoveredSpan);
    lastMark = event;
  } else {
    updateTooltip({ from: end, to: end }, area);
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

// prepareCharts makes the median chart focusable for keyboard use. It moves the native tooltip of each
// step and cell into a data attribute, from which updateTooltip displays it.
function prepareCharts(page) {
  page.querySelector('#picture')?.setAttribute('tabindex', '0');
  for (const step of page.querySelectorAll('.dmt-step, .dmt-cells rect')) {
    step.dataset.text = step.textContent;
    step.replaceChildren();
  }
  return page;
}

prepareCharts(main);
