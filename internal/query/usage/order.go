package usage

import (
	"cmp"
	"slices"
	"strings"
)

// Order is one of Columns, and puts its largest figure first. A leading minus sign reverses it.
type Order string

// Columns lists the columns of a report by which it can be sorted.
var Columns = []string{"name", "bytes", "daily_growth", "live_sets", "past_sets", "live_series", "own_nodes", "streams", "top_label"}

// Column returns the order without its sign.
func (o Order) Column() string { return strings.TrimPrefix(string(o), "-") }

// IsValid reports whether o is empty or names a column.
func (o Order) IsValid() bool { return o == "" || slices.Contains(Columns, o.Column()) }

// NeedsLabelSets reports whether the order compares figures for which a name's label sets must be read.
func (o Order) NeedsLabelSets() bool { return o.Column() == "past_sets" || o.Column() == "top_label" }

// Compare orders two names. The empty order is by bytes, and equal figures are in alphabetical order.
func (o Order) Compare(a, b Name) int {
	if strings.HasPrefix(string(o), "-") {
		a, b = b, a
	}

	var c int
	switch o.Column() {
	case "", "bytes":
		c = cmp.Compare(b.Bytes, a.Bytes)
	case "daily_growth":
		c = cmp.Compare(b.GrowthBytes, a.GrowthBytes)
	case "live_sets":
		c = cmp.Compare(b.LiveLabelSets, a.LiveLabelSets)
	case "past_sets":
		c = cmp.Compare(b.PastLabelSets, a.PastLabelSets)
	case "live_series":
		c = cmp.Compare(b.LiveSeries, a.LiveSeries)
	case "own_nodes":
		c = cmp.Compare(b.OwnNodes, a.OwnNodes)
	case "streams":
		c = cmp.Compare(b.Streams, a.Streams)
	case "top_label":
		c = cmp.Compare(b.TopLabelValues, a.TopLabelValues)
	}
	if c != 0 {
		return c
	}
	return strings.Compare(a.Name, b.Name)
}

// Choose returns the first MaxNames names in the order, and reorders its input. Without an order, it chooses the
// names with the largest share of the bytes or of any limit, and sorts them by bytes.
func (o Options) Choose(names []Name) []Name {
	compare := o.Order.Compare
	if o.Order == "" {
		var totalBytes int64
		for _, n := range names {
			totalBytes += n.Bytes
		}

		compare = func(a, b Name) int {
			if c := cmp.Compare(o.largestShare(b, totalBytes), o.largestShare(a, totalBytes)); c != 0 {
				return c
			}
			return o.Order.Compare(a, b)
		}
	}

	slices.SortFunc(names, compare)
	names = names[:min(o.MaxNames, len(names))]
	slices.SortFunc(names, o.Order.Compare)
	return names
}

// largestShare returns a name's largest share of any resource. Bytes count half, so that even the name with all of
// them does not displace one that has most of a limit.
func (o Options) largestShare(n Name, totalBytes int64) float64 {
	share := func(used, limit int) float64 {
		if limit == 0 {
			return 0
		}
		return float64(used) / float64(limit)
	}

	return max(
		float64(n.Bytes)/float64(max(1, totalBytes))/2,
		share(n.LiveLabelSets, o.Limits.LiveLabelSets),
		share(n.LiveSeries, o.Limits.LiveSeries),
		share(n.OwnNodes, o.Limits.OwnNodes),
		share(n.Streams, o.Limits.Streams),
	)
}
