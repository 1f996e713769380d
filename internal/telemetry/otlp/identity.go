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

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

type attributeList = []*common.KeyValue

// nodeAttributes are the resource attributes that can supply the node name, in order of preference.
// service.instance.id is last because many SDKs generate a random ID per process, which would
// create a new node at every restart.
var nodeAttributes = []string{"host.name", "k8s.pod.name", "service.instance.id"}

// processAttributes are the resource attributes that tell apart two processes with the same
// instance ID. A stream's LegacyKey identifies its sender by these attributes and the node name
// alone.
var processAttributes = []string{"service.namespace", "service.name", "service.instance.id", "host.name", "container.id", "process.pid"}

// nodeNameOf returns the node name of a resource, and a warning if the name had to be taken from
// the service. It returns a rejection if the name is reserved. nodeAttribute is
// Options.NodeAttribute.
func nodeNameOf(resource attributeList, nodeAttribute string) (node string, warning, rejection *intake.Rejection) {
	for _, name := range append([]string{nodeAttribute}, nodeAttributes...) {
		if node = attributeText(resource, name); node != "" {
			break
		}
	}
	if node == "" {
		if node = attributeText(resource, "service.name"); node == "" {
			return intake.UnknownNode, nil, nil
		}
		warning = warnNodeFromService
	}

	node = intake.RepairLabelValue(node)
	if err := window.CheckNode(node); err != nil {
		return "", nil, intake.NewRejection("bad_node", "the resource has an invalid node name: "+err.Error())
	}
	return node, warning, nil
}

// attributeText returns the value of an attribute as text. It returns "" if the attribute is
// missing or is not a scalar.
func attributeText(from attributeList, name string) string {
	if name == "" {
		return ""
	}
	for _, a := range from {
		if a.GetKey() == name {
			if _, text, ok := formatScalar(a.GetValue()); ok {
				return text
			}
		}
	}
	return ""
}

// formatScalar returns a one-letter type code and the text of a scalar value. It returns false for
// arrays, maps and bytes.
func formatScalar(v *common.AnyValue) (kind, text string, ok bool) {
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

// arrayElements returns the elements of an array, or a slice that holds v if v is not an array.
func arrayElements(v *common.AnyValue) []*common.AnyValue {
	if a, ok := v.GetValue().(*common.AnyValue_ArrayValue); ok {
		return a.ArrayValue.GetValues()
	}
	return []*common.AnyValue{v}
}

// maxLabelValues limits the number of attribute values of a point, counting each array element. A
// metric of window.MaxMetricBytes cannot hold more distinct values.
const maxLabelValues = window.MaxMetricBytes / 2

// metricOf builds the metric for an instrument and a point's attributes. Names and values are mapped by
// intake.RepairedMetric, and an array becomes a comma-separated value.
func (d *decoder) metricOf(in *instrument, from attributeList) (window.Metric, *intake.Rejection) {
	d.labelBuffer = d.labelBuffer[:0]
	values := 0
	for _, a := range from {
		for _, v := range arrayElements(a.GetValue()) {
			if values++; values > maxLabelValues || len(a.GetKey()) > window.MaxMetricBytes {
				return "", errLabel
			}
			_, text, ok := formatScalar(v)
			if !ok {
				return "", errNestedAttribute
			}
			d.labelBuffer.Add(a.GetKey(), text)
		}
	}
	for _, merged := range in.mergedLabels {
		d.labelBuffer.Delete(merged)
	}
	if d.labelBuffer.Exceed(window.MaxLabels) {
		return "", errManyLabels
	}
	for _, l := range in.resourceLabels {
		if !slices.Contains(in.mergedLabels, l.Name[len(window.ResourcePrefix):]) {
			d.labelBuffer.Set(l)
		}
	}
	m, err := intake.RepairedMetric(in.name, d.labelBuffer)
	switch {
	case err == nil:
		return m, nil
	case errors.Is(err, intake.ErrTag):
		return "", errLabel
	}
	return "", errName
}

// keyVersion is the prefix of every stream key at cluster format 1. Changing it would turn all
// streams into new streams.
const keyVersion = "1"

// identityBytes is the serialised identity of a stream. Each string is prefixed with its length, so
// different streams never have the same bytes. It is independent of the request's encoding.
type identityBytes []byte

func (k *identityBytes) appendString(s string) { *k = binread.AppendBytes(*k, s) }

// appendAttributes appends the attributes sorted by key, so that their order does not matter.
func (k *identityBytes) appendAttributes(from attributeList) {
	var buffer [16]*common.KeyValue
	sorted := append(buffer[:0], from...)
	slices.SortStableFunc(sorted, func(a, b *common.KeyValue) int { return cmp.Compare(a.GetKey(), b.GetKey()) })
	*k = binary.AppendUvarint(*k, uint64(len(sorted)))
	for _, a := range sorted {
		k.appendString(a.GetKey())
		values := arrayElements(a.GetValue())
		*k = binary.AppendUvarint(*k, uint64(len(values)))
		for _, v := range values {
			kind, text, _ := formatScalar(v)
			k.appendString(kind)
			k.appendString(text)
		}
	}
}

// sharedPrefixHasher computes the SHA-256 of many keys with a common prefix. The prefix, which
// identifies the instrument, is most of each key, and is hashed only once.
type sharedPrefixHasher struct {
	digest      resumableHash
	prefixState []byte // saved state of digest after hashing the prefix
	result      [sha256.Size]byte
}

type resumableHash interface {
	hash.Hash
	encoding.BinaryAppender
	encoding.BinaryUnmarshaler
}

func (h *sharedPrefixHasher) setPrefix(prefix identityBytes) {
	if h.digest == nil {
		h.digest = sha256.New().(resumableHash) // sha256.New documents that its result implements these interfaces
	}
	h.digest.Reset()
	h.digest.Write(prefix) // never fails, see hash.Hash
	var err error
	if h.prefixState, err = h.digest.AppendBinary(h.prefixState[:0]); err != nil {
		panic("otlp: save the state of SHA-256: " + err.Error())
	}
}

// sum returns the SHA-256 of the prefix followed by rest.
func (h *sharedPrefixHasher) sum(rest identityBytes) [sha256.Size]byte {
	if err := h.digest.UnmarshalBinary(h.prefixState); err != nil {
		panic("otlp: restore the state of SHA-256: " + err.Error())
	}
	h.digest.Write(rest)
	h.digest.Sum(h.result[:0])
	return h.result
}

// checkNameCollisions passes the metric and attribute names of a point to Options.Collisions. It
// does nothing if the instrument's previous point had the same names.
func (d *decoder) checkNameCollisions(in *instrument, m window.Metric, from attributeList) {
	c := d.options.Collisions
	sameKey := func(a, b *common.KeyValue) bool { return a.GetKey() == b.GetKey() }
	if c == nil || in.isCollisionChecked && slices.EqualFunc(from, in.lastCheckedAttributes, sameKey) {
		return
	}
	in.isCollisionChecked, in.lastCheckedAttributes = true, from
	c.ObserveMetric(m.Name(), in.name)
	for _, a := range from {
		c.ObserveLabel(m, a.GetKey())
	}
}
