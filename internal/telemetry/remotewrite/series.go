package remotewrite

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// label is a label whose strings point into the request buffer. They must be copied if they outlive
// the decoder.
type label struct{ name, value string }

const nameLabel = "__name__"

// DefaultNode returns the node of a series with the given labels, either of which may be empty.
func DefaultNode(instance, job string) string { return cmp.Or(instance, job, intake.UnknownNode) }

func metricNameOf(labels []label) string { return labelValueOf(labels, nameLabel) }

func labelValueOf(labels []label, name string) string {
	for _, l := range labels {
		if l.name == name {
			return l.value
		}
	}
	return ""
}

// labelBytes returns the total length of the label names and values. With the symbol table of
// remote write 2.0, this can exceed the size of the request, so it is added to the memory estimate
// before the labels are hashed.
func labelBytes(labels []label) (n int64) {
	for _, l := range labels {
		n += int64(len(l.name) + len(l.value))
	}
	return n
}

// keyVersion is the prefix of every stream identity, and separates remote write from other
// protocols. Changing it would turn all streams into new streams.
const keyVersion = "prometheus 1"

// targetLabels are the labels that identify a scrape target, together with the node label. The
// instance label alone is not enough, since addresses repeat across clusters.
//
// The list is a guess, because remote write does not say which labels belong to the target. Two
// targets that differ only in an unlisted label are treated as one. The old series of the second
// target can then be mistaken for new series.
var targetLabels = []string{"job", DefaultNodeLabel, "cluster", "datacenter", "env", "environment", "namespace", "pod", "prometheus", "region"}

// IsTargetLabel reports whether a label is taken to identify a scrape target.
func IsTargetLabel(name string) bool { return slices.Contains(targetLabels, name) }

// seriesIdentifier derives the metric, node and stream identity from the labels of each series in a
// request. It reuses its buffers, and caches the results that consecutive series usually share.
type seriesIdentifier struct {
	streamIdentity, targetIdentity, processIdentity, replicaIdentity []byte
	metricLabels                                                     intake.Labels
	labelClassifications                                             []labelClassification // one entry per label of the previous series, sorted by name
	// intake.LabelName changes at least one name in labelClassifications
	hasRenamedLabel bool
	// lastCollisionCheckedName is the metric name of the last series that was checked for name
	// collisions. It is cleared when the label names change.
	lastCollisionCheckedName string

	targetHasher, processHasher, replicaHasher, nameHasher intake.Hasher

	sender        *stream.Sender
	nodeAsSent    string // points into the request
	node          string
	nodeRejection *intake.Rejection
}

// identify sorts the labels of a series, and returns its metric, node and stream identity. The node
// label is not part of the metric. The instance label is dropped even if another label holds the
// node name, or each instance would become a separate metric.
func (si *seriesIdentifier) identify(labels []label, o *Options) (s assembly.Series, rejection *intake.Rejection) {
	name, node := si.splitLabels(labels, o)
	if node == "" {
		node = DefaultNode(labelValueOf(labels, DefaultNodeLabel), labelValueOf(labels, "job"))
	}
	mergedLabels := o.MergeRules.LabelsOf(name)
	for _, merged := range mergedLabels {
		si.metricLabels.Delete(merged)
	}
	if id := si.targetHasher.Hash(si.targetIdentity); si.sender == nil || si.sender.ID != id {
		si.sender = &stream.Sender{ID: id}
	}
	if node != si.nodeAsSent {
		si.nodeAsSent = node
		si.node = strings.Clone(intake.RepairLabelValue(node))
		si.nodeRejection = checkNode(si.node, o.NodeLabel)
	}
	key := intake.StreamKey(si.processHasher.Hash(si.processIdentity), si.streamIdentity)
	s.Stream = stream.Identity{Key: key, LegacyKey: key, Sender: si.sender, Group: intake.GroupOfHash(si.nameHasher.Hash([]byte(name)))}
	s.Stream.OwnsSeries = len(mergedLabels) == 0 && len(si.replicaIdentity) == 0 && o.NodeLabel == DefaultNodeLabel
	s.Node, s.Replica = si.node, si.replicaHasher.Hash(si.replicaIdentity)
	switch {
	case si.nodeRejection != nil:
		return s, si.nodeRejection
	case si.metricLabels.Exceed(window.MaxLabels):
		return s, errManyLabels
	}
	var err error
	if s.Metric, err = intake.RepairedMetric(name, si.metricLabels); err != nil {
		if errors.Is(err, intake.ErrTag) {
			return s, errLabel
		}
		return s, errName
	}
	si.checkNameCollisions(o.Collisions, s.Metric, name)
	return s, nil
}

// checkNameCollisions lets c check whether the metric and label names of a series collide with
// other names after sanitising. It does nothing if c is nil, or if the previous series had the same
// names. It also does nothing until some name has needed sanitising, because no collision is
// possible before that.
func (si *seriesIdentifier) checkNameCollisions(c *intake.Collisions, m window.Metric, name string) {
	if c == nil || name == si.lastCollisionCheckedName || !c.Active() && !si.hasRenamedLabel && m.Name() == name {
		return
	}
	si.lastCollisionCheckedName = name
	c.ObserveMetric(m.Name(), name)
	for i := range si.labelClassifications {
		c.ObserveLabel(m, si.labelClassifications[i].name)
	}
}

// labelClassification describes how a label is used, which depends only on its name.
type labelClassification struct {
	name       string
	mappedName string // the label's name after mapping by intake.LabelName

	identifiesReplica, identifiesProcess, identifiesTarget bool
}

func classifyLabel(name string, o *Options) labelClassification {
	mappedName, ok := intake.LabelName(name)
	if !ok {
		mappedName = "" // intake.Metric rejects an empty label name
	}
	return labelClassification{
		name: name, mappedName: mappedName,
		identifiesReplica: slices.Contains(o.ReplicaLabels, name),
		identifiesProcess: name == DefaultNodeLabel || name == "job",
		identifiesTarget:  name == o.NodeLabel || IsTargetLabel(name),
	}
}

// sortAndClassifyLabels sorts the labels by name and updates si.labelClassifications to match. Most
// series have the same sorted names as the previous series, and need no work.
func (si *seriesIdentifier) sortAndClassifyLabels(labels []label, o *Options) {
	if slices.EqualFunc(labels, si.labelClassifications, func(l label, role labelClassification) bool { return l.name == role.name }) {
		return
	}
	slices.SortStableFunc(labels, func(a, b label) int { return strings.Compare(a.name, b.name) })
	si.labelClassifications, si.hasRenamedLabel, si.lastCollisionCheckedName = si.labelClassifications[:0], false, ""
	for _, l := range labels {
		role := classifyLabel(l.name, o)
		si.labelClassifications, si.hasRenamedLabel = append(si.labelClassifications, role), si.hasRenamedLabel || role.mappedName != l.name
	}
}

// splitLabels returns the metric name and the node name of a series. It also fills the buffers of
// si: the labels of the stored metric, and the serialised identities of the stream, target, process
// and Prometheus replica. It sorts the labels in place.
func (si *seriesIdentifier) splitLabels(labels []label, o *Options) (name, node string) {
	si.sortAndClassifyLabels(labels, o)
	key, target := binread.AppendBytes(si.streamIdentity[:0], keyVersion), binread.AppendBytes(si.targetIdentity[:0], keyVersion)
	si.processIdentity, si.replicaIdentity, si.metricLabels = si.processIdentity[:0], si.replicaIdentity[:0], si.metricLabels[:0]
	for i, l := range labels {
		if l.value == "" {
			continue // an empty value is equivalent to a missing label
		}
		role := &si.labelClassifications[i]
		if role.identifiesReplica {
			si.replicaIdentity = binread.AppendBytes(binread.AppendBytes(si.replicaIdentity, l.name), l.value)
			continue
		}
		from := len(key)
		key = binread.AppendBytes(binread.AppendBytes(key, l.name), l.value)
		if role.identifiesProcess {
			si.processIdentity = binread.AppendBytes(si.processIdentity, l.value)
		}
		if role.identifiesTarget {
			target = append(target, key[from:]...)
		}
		switch l.name {
		case o.NodeLabel:
			node = l.value
		case nameLabel:
			name = l.value
		case DefaultNodeLabel:
		default:
			si.metricLabels = append(si.metricLabels, window.Label{Name: role.mappedName, Value: l.value})
		}
	}
	si.streamIdentity, si.targetIdentity = key, target
	return name, node
}

func checkNode(node, nodeLabel string) *intake.Rejection {
	if err := window.CheckNode(node); err != nil {
		return intake.NewRejection("bad_node", "the node name, from the label "+nodeLabel+" or else job, is invalid: "+err.Error())
	}
	return nil
}
