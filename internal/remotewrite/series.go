package remotewrite

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// label refers to the bytes of the request. Text that outlives the decoder must be copied.
type label struct{ name, value string }

const nameLabel = "__name__"

func nameOf(labels []label) string { return valueOf(labels, nameLabel) }

func valueOf(labels []label, name string) string {
	for _, l := range labels {
		if l.name == name {
			return l.value
		}
	}
	return ""
}

// labelBytes returns the length of all names and values. The symbols of remote write 2.0 let
// it exceed the size of the request, so it is charged before the labels are hashed.
func labelBytes(labels []label) (n int64) {
	for _, l := range labels {
		n += int64(len(l.name) + len(l.value))
	}
	return n
}

// keyVersion begins every key, and tells them from those of other protocols. Another one
// makes all series new ones.
const keyVersion = "prometheus 1"

// targetLabels identify a scrape target, together with the node. Remote write does not say
// which labels are the target's, and addresses repeat across clusters. A label that is
// missing here can make the first scrape of a target look like new series of another one.
var targetLabels = []string{"job", DefaultNodeLabel, "cluster", "datacenter", "env", "environment", "namespace", "pod", "prometheus", "region"}

// seriesReader identifies the series of one request. It keeps its buffers, and the results
// that consecutive series mostly share.
type seriesReader struct {
	key, target, process, replica []byte
	labels                        intake.Labels
	roles                         []labelRole // of the last series' labels, sorted
	mapsLabel                     bool        // one of roles has another name in the metric
	observed                      string      // metric name that was last observed with roles

	targetHash, processHash, replicaHash, nameHash intake.Hasher

	sender      *stream.Sender
	node        string
	nodeRefused *intake.Refusal
}

// read sorts the labels of a series and identifies it. The label that names the node is no
// label of the metric. Nor is instance, where another one names the node: each instance would
// be a metric of its own.
func (r *seriesReader) read(labels []label, o *Options) (s assembly.Series, why *intake.Refusal) {
	name, node := r.split(labels, o)
	if id := r.targetHash.Hash(r.target); r.sender == nil || r.sender.ID != id {
		r.sender = &stream.Sender{ID: id}
	}
	if node != r.node || r.node == "" && r.nodeRefused == nil {
		r.node, r.nodeRefused = strings.Clone(node), checkNode(node, o.NodeLabel)
	}
	key := intake.StreamKey(r.processHash.Hash(r.process), r.key)
	s.Stream = stream.Identity{Key: key, Legacy: key, Sender: r.sender, Group: intake.Group(r.nameHash.Hash([]byte(name)))}
	s.Node, s.Replica = r.node, r.replicaHash.Hash(r.replica)
	switch {
	case r.nodeRefused != nil:
		return s, r.nodeRefused
	case r.labels.Exceed(window.MaxLabels):
		return s, errManyLabels
	}
	var err error
	if s.Metric, err = intake.Metric(name, r.labels); err != nil {
		if errors.Is(err, intake.ErrTag) {
			return s, errLabel
		}
		return s, errName
	}
	r.observeNames(o.Collisions, s.Metric, name)
	return s, nil
}

// observeNames passes the names of a series to c, which may be nil. Most senders have only
// names that need no mapping, and cause no lookups. Nor does a series with the same names
// as the one before.
func (r *seriesReader) observeNames(c *intake.Collisions, m window.Metric, name string) {
	if c == nil || name == r.observed || !c.Active() && !r.mapsLabel && m.Name() == name {
		return
	}
	r.observed = name
	c.ObserveMetric(m.Name(), name)
	for i := range r.roles {
		c.ObserveLabel(m, r.roles[i].name)
	}
}

// labelRole says what a label means, which follows from its name.
type labelRole struct {
	name       string
	metricName string // the name as a label of a metric

	replica, process, target bool
}

func roleOf(name string, o *Options) labelRole {
	metricName, ok := intake.LabelName(name)
	if !ok {
		metricName = "" // intake.Metric rejects it
	}
	return labelRole{
		name: name, metricName: metricName,
		replica: slices.Contains(o.ReplicaLabels, name),
		process: name == DefaultNodeLabel || name == "job",
		target:  name == o.NodeLabel || slices.Contains(targetLabels, name),
	}
}

// sortLabels sorts the labels and sets r.roles to theirs. Most series have the names of the
// one before, in order, and then there is nothing to do.
func (r *seriesReader) sortLabels(labels []label, o *Options) {
	if slices.EqualFunc(labels, r.roles, func(l label, role labelRole) bool { return l.name == role.name }) {
		return
	}
	slices.SortStableFunc(labels, func(a, b label) int { return strings.Compare(a.name, b.name) })
	r.roles, r.mapsLabel, r.observed = r.roles[:0], false, ""
	for _, l := range labels {
		role := roleOf(l.name, o)
		r.roles, r.mapsLabel = append(r.roles, role), r.mapsLabel || role.metricName != l.name
	}
}

// split sorts the labels and distributes them to the buffers.
func (r *seriesReader) split(labels []label, o *Options) (name, node string) {
	r.sortLabels(labels, o)
	key, target := appendText(r.key[:0], keyVersion), appendText(r.target[:0], keyVersion)
	r.process, r.replica, r.labels = r.process[:0], r.replica[:0], r.labels[:0]
	for i, l := range labels {
		if l.value == "" {
			continue // the same as no label
		}
		role := &r.roles[i]
		if role.replica {
			r.replica = appendText(appendText(r.replica, l.name), l.value)
			continue
		}
		from := len(key)
		key = appendText(appendText(key, l.name), l.value)
		if role.process {
			r.process = appendText(r.process, l.value)
		}
		if role.target {
			target = append(target, key[from:]...)
		}
		switch l.name {
		case o.NodeLabel:
			node = l.value
		case nameLabel:
			name = l.value
		case DefaultNodeLabel:
		default:
			r.labels = append(r.labels, window.Label{Name: role.metricName, Value: l.value})
		}
	}
	r.key, r.target = key, target
	return name, node
}

func checkNode(node, nodeLabel string) *intake.Refusal {
	if node == "" {
		return noNode(nodeLabel)
	}
	if err := window.CheckNode(node); err != nil {
		return intake.NewRefusal("bad_node", "the label "+nodeLabel+" cannot name a node: "+err.Error())
	}
	return nil
}

// appendText appends a text behind its length, so that no two lists have the same bytes.
func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
