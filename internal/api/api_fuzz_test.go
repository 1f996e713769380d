package api

import (
	"errors"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Any input is either rejected with an error that names a field, or decodes to a query that
// survives a round trip.
func FuzzUnmarshalJSON_Query(f *testing.F) {
	for _, s := range []string{
		`{"metric":"latency_us","last":"1h"}`,
		`{"metric":"m{a=\"b\"}","from":"2h","to":"now","quantiles":[0,0.5,1],"nodes":["a*"],"by":"node","step":"1m"}`,
		`{"metric":"m","read":"stale","max_staleness":"5s","align":"strict"}`,
		`{"metric":"m","at_most":["5","inf"],"below":["-0.5"],"between":["[1,2)"],"stats":["mean","trimmed:0.1:0.9"],"edges":["1","2"],"method":"nearest-rank"}`,
		`{"metric":"m","bins":20,"bin_scale":"log"}`,
		`{"metric":"m","period":"2026-Q2","tz":"+0530","step":"month","except":["2026-04-08T14:00/PT2H","2026-05-01"]}`,
		`{"metric":"m","period":"yesterday","tz":"utc","hours":["Mon-Fri","09:00-17:00"]}`,
		`{"metric":"m","period":"2026-04-08","except":["2026-04-08T14:00/2h"]}`,
		`{"metric":"m","step":"1d","presence_only":true,"partial":true,"missing_clusters":["us"]}`,
		`{"metric":"m","metric":"m"}`, `{"maxStaleness":""}`, `{"metric":null}`, `[`, `{"quantiles":["NaN"]}`,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var m dmtv1.QueryRequest
		if err := UnmarshalJSON(b, &m); err != nil {
			checkInputError(t, b, err)
			return
		}
		again, err := MarshalJSON(&m)
		if err != nil {
			t.Fatalf("%q: %v", b, err)
		}
		var n dmtv1.QueryRequest
		if err := UnmarshalJSON(again, &n); err != nil || !proto.Equal(&m, &n) {
			t.Fatalf("%q becomes %s and then %v, %v", b, again, &n, err)
		}
		q, err := QueryFromProto(&m, noon)
		if err != nil {
			checkInputError(t, b, err)
			return
		}
		if p, err := QueryFromProto(QueryToProto(q), noon); err != nil || p.Span != q.Span || p.Metric != q.Metric || p.Step != q.Step ||
			!slices.Equal(p.Counts, q.Counts) || !slices.Equal(p.Stats, q.Stats) || !slices.Equal(p.Edges, q.Edges) || p.Bins != q.Bins || p.BinScale != q.BinScale || p.Method != q.Method {
			t.Fatalf("%q decodes to %+v, which round-trips to %+v, %v", b, q, p, err)
		}
	})
}

// For every message type, any input is either rejected with an error that names a field, or
// survives a round trip.
func FuzzUnmarshalJSON_Any(f *testing.F) {
	messages := dmtv1.File_dmt_v1_tracker_proto.Messages()
	for i := range messages.Len() {
		empty, err := MarshalJSON(newMessage(messages.Get(i)))
		if err != nil {
			f.Fatal(err)
		}
		f.Add(uint8(i), empty)
	}
	f.Add(uint8(0), []byte(`{"batches":[{"producer":"AAECAwQFBgcICQoLDA0ODw==","seq":"1","entries":[{"metric":"m","start":-10}]}]}`))
	f.Fuzz(func(t *testing.T, i uint8, b []byte) {
		d := messages.Get(int(i) % messages.Len())
		m, n := newMessage(d), newMessage(d)
		if err := UnmarshalJSON(b, m); err != nil {
			checkInputError(t, b, err)
			return
		}
		again, err := MarshalJSON(m)
		if err != nil {
			t.Fatalf("%s %q: %v", d.Name(), b, err)
		}
		if err := UnmarshalJSON(again, n); err != nil || !proto.Equal(m, n) {
			t.Fatalf("%s %q becomes %s and then %v, %v", d.Name(), b, again, n, err)
		}
	})
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	t, err := messageTypeOf(d)
	if err != nil {
		panic(err)
	}
	return t.New().Interface()
}

func checkInputError(t *testing.T, b []byte, err error) {
	t.Helper()
	var in *window.InputError
	if !errors.As(err, &in) || in.Field == "" || in.Reason == "" || in.Message == "" {
		t.Fatalf("%q: error %#v names no field", b, err)
	}
}

func messageTypeOf(d protoreflect.MessageDescriptor) (protoreflect.MessageType, error) {
	return protoregistry.GlobalTypes.FindMessageByName(d.FullName())
}
