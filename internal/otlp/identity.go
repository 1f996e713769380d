package otlp

import (
	"cmp"
	"crypto/sha256"
	"encoding"
	"encoding/binary"
	"errors"
	"hash"
	"slices"
	"strconv"

	common "go.opentelemetry.io/proto/otlp/common/v1"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

type attributes = []*common.KeyValue

// nodeAttributes name the node, the first that is there. service.instance.id comes late, as
// many SDKs make a random one for each process, which would be a new node at every restart.
var nodeAttributes = []string{"host.name", "k8s.pod.name", "service.instance.id"}

// processAttributes tell apart processes that share an instance ID. At cluster format 1 they
// are the whole identity of any sender.
var processAttributes = []string{"service.namespace", "service.name", "service.instance.id", "host.name", "container.id", "process.pid"}

// nodeOf returns the name of the node that a resource is, a warning or nil, and the refusal of
// a resource without a name.
func nodeOf(resource attributes, setting string) (node string, warning, refusal *intake.Refusal) {
	for _, name := range append([]string{setting}, nodeAttributes...) {
		if node = textOf(resource, name); node != "" {
			break
		}
	}
	if node == "" {
		if node = textOf(resource, "service.name"); node == "" {
			return "", nil, errNoNode
		}
		warning = warnService
	}
	if err := window.CheckNode(node); err != nil {
		return "", nil, intake.NewRefusal("bad_node", "the resource cannot name a node: "+err.Error())
	}
	return node, warning, nil
}

// textOf returns the value of an attribute as text, and nothing for one that is not there or
// has several.
func textOf(from attributes, name string) string {
	if name == "" {
		return ""
	}
	for _, a := range from {
		if a.GetKey() == name {
			if _, text, ok := scalar(a.GetValue()); ok {
				return text
			}
		}
	}
	return ""
}

// scalar returns the kind and the text of a single value.
func scalar(v *common.AnyValue) (kind, text string, ok bool) {
	switch v := v.GetValue().(type) {
	case *common.AnyValue_StringValue:
		return "s", v.StringValue, true
	case *common.AnyValue_BoolValue:
		return "b", strconv.FormatBool(v.BoolValue), true
	case *common.AnyValue_IntValue:
		return "i", strconv.FormatInt(v.IntValue, 10), true
	case *common.AnyValue_DoubleValue:
		return "d", strconv.FormatFloat(v.DoubleValue, 'g', -1, 64), true
	case nil:
		return "n", "", true
	}
	return "", "", false
}

// elements returns the values of an array, or the value itself.
func elements(v *common.AnyValue) []*common.AnyValue {
	if a, ok := v.GetValue().(*common.AnyValue_ArrayValue); ok {
		return a.ArrayValue.GetValues()
	}
	return []*common.AnyValue{v}
}

// maxLabelValues bounds the attribute values of a point, including those in arrays.
// More distinct values do not fit into a metric.
const maxLabelValues = window.MaxMetricBytes / 2

// metricOf returns the metric that a name with attributes is. Names become what intake.Metric
// makes of them, and an array becomes its values with commas in between.
func (d *decoder) metricOf(name string, from attributes, resource []window.Label) (window.Metric, *intake.Refusal) {
	d.labels = d.labels[:0]
	values := 0
	for _, a := range from {
		for _, v := range elements(a.GetValue()) {
			if values++; values > maxLabelValues || len(a.GetKey()) > window.MaxMetricBytes {
				return "", errLabel
			}
			_, text, ok := scalar(v)
			if !ok {
				return "", errNested
			}
			d.labels.Add(a.GetKey(), text)
		}
	}
	if d.labels.Exceed(window.MaxLabels) {
		return "", errManyLabels
	}
	for _, l := range resource {
		d.labels.Set(l)
	}
	m, err := intake.Metric(name, d.labels)
	switch {
	case err == nil:
		return m, nil
	case errors.Is(err, intake.ErrTag):
		return "", errLabel
	}
	return "", errName
}

// keyVersion begins every key of cluster format 1. Another one makes all streams new ones.
const keyVersion = "1"

// key is what identifies a stream, written so that no two streams have the same bytes: each
// text follows its length. It does not depend on how a request was encoded.
type key []byte

func (k *key) text(s string) { *k = appendText(*k, s) }

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// attributes adds attributes, which mean the same in any order.
func (k *key) attributes(from attributes) {
	var buffer [16]*common.KeyValue
	sorted := append(buffer[:0], from...)
	slices.SortStableFunc(sorted, func(a, b *common.KeyValue) int { return cmp.Compare(a.GetKey(), b.GetKey()) })
	*k = binary.AppendUvarint(*k, uint64(len(sorted)))
	for _, a := range sorted {
		k.text(a.GetKey())
		values := elements(a.GetValue())
		*k = binary.AppendUvarint(*k, uint64(len(values)))
		for _, v := range values {
			kind, text, _ := scalar(v)
			k.text(kind)
			k.text(text)
		}
	}
}

// prefixHash computes the SHA-256 of keys that begin alike. Most of a key is that of its
// instrument, which is hashed once.
type prefixHash struct {
	digest resumableHash
	state  []byte // of digest after the prefix
	result [sha256.Size]byte
}

type resumableHash interface {
	hash.Hash
	encoding.BinaryAppender
	encoding.BinaryUnmarshaler
}

func (h *prefixHash) set(prefix key) {
	if h.digest == nil {
		h.digest = sha256.New().(resumableHash) // as sha256.New documents
	}
	h.digest.Reset()
	h.digest.Write(prefix) // never fails, see hash.Hash
	var err error
	if h.state, err = h.digest.AppendBinary(h.state[:0]); err != nil {
		panic("otlp: save the state of SHA-256: " + err.Error())
	}
}

// sum returns the SHA-256 of the prefix and the rest of a key.
func (h *prefixHash) sum(rest key) [sha256.Size]byte {
	if err := h.digest.UnmarshalBinary(h.state); err != nil {
		panic("otlp: restore the state of SHA-256: " + err.Error())
	}
	h.digest.Write(rest)
	h.digest.Sum(h.result[:0])
	return h.result
}

// observeNames passes the names of a point to Options.Collisions, unless the previous point
// of the instrument had the same.
func (d *decoder) observeNames(in *instrument, m window.Metric, from attributes) {
	c := d.options.Collisions
	sameKey := func(a, b *common.KeyValue) bool { return a.GetKey() == b.GetKey() }
	if c == nil || in.observed && slices.EqualFunc(from, in.observedKeys, sameKey) {
		return
	}
	in.observed, in.observedKeys = true, from
	c.ObserveMetric(m.Name(), in.name)
	for _, a := range from {
		c.ObserveLabel(m, a.GetKey())
	}
}
