package otlp

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// exportWithText returns an export that has a text in every kind of string field.
func exportWithText(s string) *metrics.MetricsData {
	point := fortyTwo(3)
	point.Attributes = append(attrs("term="+s, s+"=key", "whole=\U0001F388 \"é\" \\u"),
		&common.KeyValue{Key: "list", Value: &common.AnyValue{Value: &common.AnyValue_ArrayValue{
			ArrayValue: &common.ArrayValue{Values: []*common.AnyValue{text(s), text("b")}},
		}}})
	point.Exemplars = []*metrics.Exemplar{{FilteredAttributes: attrs("user=" + s)}}

	m := histogram(s, delta, point)
	m.Description, m.Unit = s, s

	data := request(attrs("host.name="+s, "service.name="+s), m, histogram("other", delta, fortyTwo(5)))
	resource := data.ResourceMetrics[0]
	resource.SchemaUrl = s
	resource.Resource.EntityRefs = []*common.EntityRef{{IdKeys: []string{s}}}
	resource.ScopeMetrics[0].Scope = &common.InstrumentationScope{Name: s, Version: s}
	return data
}

// An export with invalid text must give the same points as one whose sender has repaired that text.
func TestDecode_RepairsInvalidText(t *testing.T) {
	const placeholder, halfEmoji = "@@@@", "a\xed\xa0\xbc"
	f := func(format Format, encoded, original string) {
		t.Helper()
		marshal := proto.Marshal
		if format == JSON {
			marshal = protojson.Marshal
		}
		body, err := marshal(exportWithText(placeholder))
		if err != nil {
			t.Fatal(err)
		}

		want, _ := decode(t, exportWithText(intake.RepairLabelValue(original)), Options{})
		got, _, err := Decode(bytes.ReplaceAll(body, []byte(placeholder), []byte(encoded)), format, Options{})
		if err != nil || len(got) != 2 || !reflect.DeepEqual(got, want) {
			t.Errorf("Decode(%s with %q) = %v, %v, want %v", format.ContentType(), encoded, got, err, want)
		}
	}
	f(Protobuf, "caf\xe9", "caf\xe9")
	f(Protobuf, halfEmoji, halfEmoji)
	f(JSON, "caf\xe9", "caf\xe9")
	f(JSON, `a\ud83c`, halfEmoji)
	f(JSON, `\uDF88\uD83C\u0041`, "\xed\xbe\x88\xed\xa0\xbcA")
	f(JSON, `\ud83c\ud83c\udf88\"\\\n`, "\xed\xa0\xbc\U0001F388\"\\\n")
}

func TestDecode_AcceptsRawControlCharactersInJSON(t *testing.T) {
	body := `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"description":"a` + "\n" + `b","gauge":{}}]}]}]}`
	if _, _, err := Decode([]byte(body), JSON, Options{}); err != nil {
		t.Errorf("Decode(%q) = %v", body, err)
	}
}

// The repair must keep valid JSON valid, and make every string of it acceptable to protojson.
func FuzzRepairJSON(f *testing.F) {
	for _, seed := range []string{`a`, `\ud83c`, `\ud83c\udf88`, `\u12`, `\`, `\x`, "\xff", `","`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, content string) {
		body := fmt.Appendf(nil, `{"unknown":["%s"]}`, content)
		repaired, err := repairJSON(body, new(intake.MemoryEstimate))
		if err != nil {
			t.Fatal(err)
		}
		if !json.Valid([]byte(`"` + content + `"`)) {
			return
		}

		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(repaired, new(metrics.MetricsData)); err != nil {
			t.Errorf("repairJSON(%q) = %q, which fails with %v", body, repaired, err)
		}
	})
}
