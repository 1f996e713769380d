package load

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
	"github.com/distributed-median-tracker/dmt/window"
)

// seamSeconds is the time that rotated logs share at most, because their rows are not quite in order. With more, longer
// repeats would pass.
const seamSeconds = 60

// fileLabels describes the label sets of a file as a cover does.
type fileLabels struct {
	byMetric [][]uint64
	constant []uint64
	names    uint32
}

func (n *rowNames) describeLabels() (d fileLabels) {
	names := make(map[string]bool)
	for i, m := range n.metrics {
		metric := window.Metric(cmp.Or(m, n.metric))
		d.byMetric = append(d.byMetric, ledger.HashLabels(metric))
		if i == 0 {
			d.constant = d.byMetric[0]
		}
		d.constant = ledger.Common(d.constant, d.byMetric[i])
		for _, l := range metric.Labels() {
			names[l.Name] = true
		}
	}

	d.constant = d.constant[:min(len(d.constant), ledger.MaxLabels)]
	d.names = hashLabelNames(slices.Sorted(maps.Keys(names)))
	return d
}

func hashLabelNames(sorted []string) uint32 {
	return uint32(xxhash.Sum64String(strings.Join(sorted, ","))) | 1
}

// nodePlan is the part of a plan for one node.
type nodePlan struct {
	candidates window.Span // of the rows that may have to be sent

	version uint64
	covers  []*cover       // of other loads and values in that span
	others  []*dmtv1.Cover // see dmtv1.NodeCovers
	filled  spanset.Set

	hasMatchedEdge bool

	sent    nodeRows
	leftOut []int64 // the times of new rows in the deleted time of other loads
	extents *[fateCount]extent

	lastUnix     int64
	rises, falls bool // the times of the rows
}

type edge struct {
	count uint32
	sum   uint64
}

// extent describes some rows of a node.
type extent struct {
	span window.Span
	rows int
}

// add records the fate of the next row.
func (n *nodePlan) add(r *row, final fate, isCoverable bool) {
	if n.lastUnix != 0 {
		n.rises = n.rises || r.unix > n.lastUnix
		n.falls = n.falls || r.unix < n.lastUnix
	}
	n.lastUnix = r.unix

	if final != isSent && final != wasLoaded {
		if n.extents == nil {
			n.extents = new([fateCount]extent)
		}
		e := &n.extents[final]
		e.span = spanset.Enclosing(e.span, r.span())
		e.rows++
	}
	if final.sends() && isCoverable {
		n.sent.add(r)
	}
}

// nodeRows describes some rows of a node as a cover does.
type nodeRows struct {
	window.Span
	first, last edge
}

func (n *nodeRows) add(r *row) {
	span := r.span()
	all := spanset.Enclosing(n.Span, span)
	if all.From != n.From {
		n.first = edge{}
	}
	if all.To != n.To {
		n.last = edge{}
	}
	n.Span = all

	if span.From == all.From && r.sketch == nil {
		n.first = edge{n.first.count + 1, n.first.sum + r.lineHash}
	}
	if span.To == all.To && r.sketch == nil {
		n.last = edge{n.last.count + 1, n.last.sum + r.lineHash}
	}
}

// newCovers returns the covers that the load adds to the node, or none if it sends no row there.
func (n *nodePlan) newCovers() []*dmtv1.Cover {
	if n.sent.Empty() {
		return nil
	}

	c := &dmtv1.Cover{From: n.sent.From, To: n.sent.To}
	if n.sent.first.count > 0 {
		c.First = &dmtv1.Edge{Count: n.sent.first.count, Sum: n.sent.first.sum}
	}
	if n.sent.last.count > 0 && n.sent.Seconds() > 1 {
		c.Last = &dmtv1.Edge{Count: n.sent.last.count, Sum: n.sent.last.sum}
	}

	// Once their buckets are rolled up, the new cover would account for the other values of its days.
	days := n.sent.Outward(window.Day)
	return append(slices.DeleteFunc(slices.Clone(n.others), func(o *dmtv1.Cover) bool { return !ledger.SpanOf(o).Overlaps(days) }), c)
}

// cover is a cover of another load, or of other values.
type cover struct {
	*dmtv1.Cover
	span window.Span

	isUnfinished bool
	hasHoles     bool // the load had invalid or rejected rows
	isSeam       bool
	// onlyMetric is the only label set of the load, if it has one and the file tells it. Otherwise it is empty.
	onlyMetric string

	identical    map[int]bool // the numbers of the rows that are those of an edge
	matchedEdges []int64      // their seconds
}

// readCovers reads the covers of the nodes that have candidates.
func (p *plan) readCovers(ctx context.Context) error {
	f := p.file
	p.labels = f.describeLabels()

	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelRequests)
	for _, indexes := range f.nodesByName() {
		indexes = slices.DeleteFunc(indexes, func(i int) bool { return p.nodes[i].candidates.Empty() })
		for chunk := range slices.Chunk(indexes, ledger.MaxNodes) {
			group.Go(func() error { return p.readCoversOf(groupCtx, chunk) })
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}

	sources := map[uint64]source{f.sourceID(): p.source}
	oldest := p.serial
	for i := range p.nodes {
		for _, c := range p.nodes[i].covers {
			s, ok := sources[c.GetSource()]
			if !ok && c.GetFile() != 0 {
				var err error
				if s, err = p.readSource(ctx, f.nodes[i].name, c.GetSource()); err != nil {
					return err
				}
				sources[c.GetSource()] = s
			}

			loaded := s.file(c.GetFile())
			c.isUnfinished = mayLackRows(loaded)
			c.hasHoles = len(loaded.GetInvalidLines()) > 0 || slices.ContainsFunc(loaded.GetSegments(), func(s *dmtv1.Segment) bool { return s.GetRefused() > 0 })
			oldest = min(oldest, c.GetSerial()-c.GetSerialsBefore())
		}
	}
	return p.needDeletes(ctx, oldest)
}

// readCoversOf reads the covers of some nodes of one name, and changes only their plans.
func (p *plan) readCoversOf(ctx context.Context, indexes []int) error {
	req := &dmtv1.ReadLoadsRequest{Name: p.file.nodes[indexes[0]].name, Labels: p.labels.constant, From: window.MaxTime, To: window.MinTime}
	for _, i := range indexes {
		req.Nodes = append(req.Nodes, p.file.nodes[i].node)
		req.From = min(req.GetFrom(), p.nodes[i].candidates.From)
		req.To = max(req.GetTo(), p.nodes[i].candidates.To)
	}

	res, err := p.read(ctx, req)
	if err != nil {
		return err
	}
	if missing := res.GetMissingClusters(); len(missing) > 0 && !p.args.allowOverlap {
		return cli.ExitError{Code: cli.ExitUnavailable, Err: fmt.Errorf("cannot check whether the rows are stored already, so nothing "+
			"was ingested: the gateway cannot use %s. If they are certainly new, add --allow-overlap", strings.Join(missing, ", "))}
	}

	for k, i := range indexes {
		p.addCovers(&p.nodes[i], res.GetNodes()[k], req.GetName())
	}
	return nil
}

func (p *plan) addCovers(n *nodePlan, read *dmtv1.NodeCovers, name string) {
	n.version, n.others = read.GetVersion(), read.GetOthers()
	for _, run := range slices.Concat(read.GetFilled(), n.others) {
		n.filled = spanset.Add(n.filled, ledger.SpanOf(run))
	}
	for _, other := range n.others {
		other.Serial = p.serial
	}

	for _, c := range slices.Concat(read.GetCovers(), n.others) {
		// The other values in the time of an adopted load may be its own.
		isOwn := p.own != nil && c.GetFile() == p.own.GetId() && c.GetSource() == p.file.sourceID()
		isAdopted := c.GetIsOther() && p.own.GetAdoptedLine() > 0 && c.GetFrom() < p.own.GetAdoptedTo()
		if span := ledger.SpanOf(c); span.Overlaps(n.candidates) && !isOwn && !isAdopted {
			n.covers = append(n.covers, &cover{Cover: c, span: span, isSeam: p.isSeam(c), onlyMetric: p.findOnlyMetric(c, name)})
		}
	}
}

// isSeam reports whether the file shares only its end with the file of a cover, or with a run of buckets (rules 5 and 6).
func (p *plan) isSeam(c *dmtv1.Cover) bool {
	if !p.file.hasSeconds || p.file.HasSketches() || p.file.RecordedSource() != "" {
		return false
	}

	earlier, later := window.Span{From: c.GetFileFrom(), To: c.GetFileTo()}, p.file.span
	if c.GetIsOther() {
		earlier = ledger.SpanOf(c)
	}
	if later.From < earlier.From {
		earlier, later = later, earlier
	}

	limit := int64(seamSeconds)
	switch {
	case p.args.onlyNew:
		limit = 1
	case c.GetIsOther():
		tier, _ := p.tiers.Landing(later.From, p.clusterNow)
		limit = min(limit, int64(tier.Width))
	}

	// A bucket may begin or end with the file, although its values do not.
	isStaggered := earlier.From < later.From && earlier.To < later.To
	if c.GetIsOther() {
		isStaggered = earlier.To <= later.To && (p.file.span.From < c.GetFrom() || c.GetTo() < p.file.span.To)
	}
	return isStaggered && earlier.To-later.From <= limit
}

// findOnlyMetric returns the value of cover.onlyMetric.
func (p *plan) findOnlyMetric(c *dmtv1.Cover, name string) string {
	if p.serial == 0 || c.GetLabelNames() == p.labels.names {
		return ""
	}

	labels := slices.DeleteFunc(window.Metric(cmp.Or(p.file.metrics[0], p.file.metric)).Labels(), func(l window.Label) bool {
		return !slices.Contains(c.GetLabels(), ledger.HashLabel(l))
	})
	metric, err := window.ExactMetric(name, labels...)
	if err != nil || hashLabelNames(lists.Map(labels, func(l window.Label) string { return l.Name })) != c.GetLabelNames() {
		return ""
	}
	return string(metric)
}

// matchEdges finds the rows that other loads have stored in their first or last second (rule 4).
func (p *plan) matchEdges(ctx context.Context) error {
	type second struct {
		node int
		unix int64
	}

	rowsAt := make(map[second][]row)
	for i := range p.nodes {
		for _, c := range p.nodes[i].covers {
			rowsAt[second{i, c.span.From}], rowsAt[second{i, c.span.To - 1}] = nil, nil
		}
	}
	if len(rowsAt) == 0 || p.file.HasSketches() || p.file.RecordedSource() != "" {
		return nil
	}

	err := p.file.rows.each(ctx, p.start, p.file.rowCount, func(r *row) error {
		if rows, ok := rowsAt[second{r.node, r.unix}]; ok {
			rowsAt[second{r.node, r.unix}] = append(rows, *r)
		}
		return nil
	})

	// match finds an edge among consecutive rows of its second. Equal lines can stand for the rows of only one load.
	match := func(c *cover, at second, e *dmtv1.Edge) {
		rows, count, sum := rowsAt[at], int(e.GetCount()), uint64(0)
		for end := 1; count > 0 && end <= len(rows); end++ {
			sum += rows[end-1].lineHash
			if end > count {
				sum -= rows[end-1-count].lineHash
			}
			if end < count || sum != e.GetSum() {
				continue
			}

			matched := rows[end-count : end]
			if c.identical == nil {
				c.identical = make(map[int]bool)
			}
			for _, r := range matched {
				c.identical[r.number] = true
			}
			c.matchedEdges = append(c.matchedEdges, at.unix)
			p.nodes[at.node].hasMatchedEdge = true

			if !p.isFreed(c, &matched[0]) {
				rowsAt[at] = slices.Delete(rows, end-count, end)
			}
			return
		}
	}
	for i := range p.nodes {
		for _, c := range p.nodes[i].covers {
			match(c, second{i, c.span.From}, c.GetFirst())
			match(c, second{i, c.span.To - 1}, c.GetLast())
		}
	}
	return err
}

// isFreed reports whether a delete has taken the values of a cover at the place of a row (rule 9).
func (p *plan) isFreed(c *cover, r *row) bool {
	if c.GetLabelNames() == p.labels.names {
		return p.deletes.newest(r) > c.GetSerial()
	}
	return p.deletes.newestWith(c.onlyMetric, r) > c.GetSerial()
}

// findCover returns the fate of a row as far as other loads and values decide it. It is isDeleted if they had covered the row.
func (p *plan) findCover(r *row) fate {
	n := &p.nodes[r.node]
	if len(n.covers) == 0 || !p.isCoverable(r) {
		return isSent
	}

	var found [fateCount]bool
	for _, c := range n.covers {
		if !c.span.Overlaps(r.span()) || len(c.GetLabels()) > 0 && ledger.Differ(c.GetLabels(), p.labels.byMetric[r.metric]) {
			continue
		}

		// The buckets do not show the rows of the command's own files, nor all those of an unfinished load.
		otherFile := p.trial.nameByFileID[c.GetFile()]
		isEmpty := otherFile == "" && !c.isUnfinished && !spanset.Overlaps(n.filled, r.span())

		switch {
		case p.isFreed(c, r), isEmpty && p.deletes.newestOfAnyLabels(r) > c.GetSerial()-c.GetSerialsBefore():
			found[isDeleted] = true
		case isEmpty && c.GetIsSparse():
		case c.identical[r.number] && !c.isUnfinished:
			return isIdentical
		case c.identical[r.number]:
			found[isUnfinished] = true
		case p.mayEnter(c, r), slices.Contains(c.matchedEdges, r.unix):
			found[isSent] = true
		case c.isSeam && !n.hasMatchedEdge && c.GetIsOther():
			found[isBeside] = true
		case c.isSeam && !n.hasMatchedEdge:
			found[isInSeam] = true
		case c.isUnfinished:
			found[isUnfinished] = true
		case c.GetIsOther() || c.GetIsSparse():
			found[isInBucket] = true
		case isEmpty:
			found[isInGap] = true
		default:
			found[isCovered] = true
			p.coveredBy = cmp.Or(p.coveredBy, otherFile)
			p.coverHasHoles = p.coverHasHoles || c.hasHoles
		}
	}

	for _, f := range [...]fate{isUnfinished, isCovered, isInBucket, isInGap, isBeside, isInSeam, isSent, isDeleted} {
		if found[f] {
			return f
		}
	}
	return isSent
}
