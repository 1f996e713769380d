package rejection

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// A problem that a member has noticed has one row for all nodes, so that a fleet with one fault displaces no other rows.
// That row lists the part of each node, up to outcome.MaxNodes.

const (
	// maxParts bounds the parts of all rows together. A part takes at most 1 KiB, and lengthens each listing.
	maxParts = 16384

	// minPartsPerRow is the number of nodes that a row may list even beyond maxParts. With more, a table full of problems
	// takes more memory. With fewer, the faults of a large fleet hide the hosts of another fault.
	minPartsPerRow = 4
)

// part is one node's share of a row.
type part struct {
	points, values, requests uint64
	example                  outcome.Point // without its node
	lastAt                   time.Time
}

// addParts adds a summary to the parts of its row. The caller holds t.mu.
func (t *Table) addParts(r *row, s *outcome.Summary, requests uint64, now time.Time) {
	if s.Reason.Effect == outcome.Expected || requests == 0 && isPerNode(s.Reason) {
		return
	}

	if s.ByNode == nil {
		t.addPart(r, s, requests, now)
	}
	for _, ofNode := range s.ByNode {
		t.addPart(r, ofNode, requests, now)
	}
}

func (t *Table) addPart(r *row, s *outcome.Summary, requests uint64, now time.Time) {
	node := truncate(s.Example.Node, maxTextBytes)
	if requests > 0 {
		node = withoutPort(node)
	}

	p := r.parts[node]
	if p == nil {
		if node == "" || !t.makeRoomForPart(r, now) {
			return
		}
		if r.parts == nil {
			r.parts = make(map[string]*part)
		}

		p = new(part)
		r.parts[strings.Clone(node)] = p
		t.partCount++
	}

	p.points += s.Points
	p.values = outcome.AddValues(p.values, s.Values)
	p.requests += requests
	p.example = outcome.Point{Metric: truncate(s.Example.Metric, maxTextBytes), At: s.Example.At}
	p.lastAt = now
}

// sourceSeparator divides a source such as "otlp from 10.0.0.7:4711", which stands for the node of a rejected request.
const sourceSeparator = " from "

func joinSource(protocol, client string) string { return protocol + sourceSeparator + client }

// SplitSource returns the parts of the node of a rejected request. For any other node, client is empty.
func SplitSource(source string) (protocol, client string) {
	protocol, client, _ = strings.Cut(source, sourceSeparator)
	return protocol, client
}

// withoutPort removes the port from a source, because each connection of a client has its own. An address from a
// proxy has none.
func withoutPort(source string) string {
	protocol, client := SplitSource(source)
	if address, err := netip.ParseAddrPort(client); err == nil {
		return joinSource(protocol, address.Addr().String())
	}
	return source
}

// makeRoomForPart reports whether a row may list one more node. At a bound, the nodes that have been idle for the time
// Recent give way.
func (t *Table) makeRoomForPart(r *row, now time.Time) bool {
	if t.partCount >= maxParts && now.Sub(t.partsPrunedAt) >= time.Minute { // pruning visits every part
		t.partsPrunedAt = now
		t.partCount = 0
		for _, rows := range t.rowsByName {
			for _, r := range rows {
				r.dropIdleParts(now)
				t.partCount += len(r.parts)
			}
		}
	}

	if len(r.parts) == outcome.MaxNodes && now.Sub(r.partsPrunedAt) >= time.Minute {
		r.dropIdleParts(now)
		t.partCount -= outcome.MaxNodes - len(r.parts)
	}
	return len(r.parts) < minPartsPerRow || len(r.parts) < outcome.MaxNodes && t.partCount < maxParts
}

func (r *row) dropIdleParts(now time.Time) {
	r.partsPrunedAt = now
	maps.DeleteFunc(r.parts, func(_ string, p *part) bool { return now.Sub(p.lastAt) >= Recent })
}

// retractPart takes a point out of the part of its node, and removes the part with its last values.
func (r *row) retractPart(point outcome.Point) {
	node := truncate(point.Node, maxTextBytes)
	p := r.parts[node]
	if p == nil || p.values <= point.Values {
		delete(r.parts, node)
		return
	}

	p.values -= point.Values
	p.points = max(1, p.points-1)
}

func (r *row) partsToProto() (list []*dmtv1.NodeOutcome) {
	for _, node := range slices.Sorted(maps.Keys(r.parts)) {
		p := r.parts[node]
		list = append(list, &dmtv1.NodeOutcome{
			Node: intake.Shorten(node, maxTextBytes), Points: p.points, Values: p.values, Requests: p.requests,
			Last: timestamppb.New(p.lastAt), LagMs: measureLagMs(p.example, p.lastAt),
			Metric: intake.Shorten(string(p.example.Metric), maxTextBytes),
		})
	}
	return list
}
