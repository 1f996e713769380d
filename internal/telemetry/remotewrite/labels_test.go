package remotewrite

import (
	"bytes"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestDecode_KnownIdentitiesEqualDerivedOnes(t *testing.T) {
	r, a, numKnown := rand.New(rand.NewPCG(1, 2)), new(assembly.Assembler), 0
	extras := [][]string{
		{"instance", "a"}, {"job", "a"}, {"a", "bc"}, {"ab", "c"}, {"a", ""}, {"Zone", "1"}, {"__replica__", "2"},
		{"le", "2"}, {"__name__", "other_bucket"}, {"long", strings.Repeat("x", 200)},
	}
	for range 3000 {
		pairs := [][]string{{"__name__", "lat_bucket"}, {"le", "1"}, extras[r.IntN(len(extras))], extras[r.IntN(len(extras))]}
		if r.IntN(2) == 0 {
			r.Shuffle(len(pairs), reflect.Swapper(pairs))
		}
		series := writetest.Sample(writetest.Labels(slices.Concat(pairs...)...), noon, 1)
		in := decodeBoth(t, Options{Assembler: a}, series).Classic
		got, want := in.Samples[0], decodeV2(t, Options{}, series).Classic.Samples[0]
		g, w := got.Series, want.Series
		if got.Edge != want.Edge || g.Metric != w.Metric || g.Node != w.Node || g.Replica != w.Replica ||
			!reflect.DeepEqual(g.Stream, w.Stream) {
			t.Fatalf("Decode(%q) = %+v at %v, want %+v at %v", pairs, g, got.Edge, w, want.Edge)
		}
		if g == a.Lookup(w.Labels) {
			numKnown++
		}
		a.Add(in, assembly.Stored{}, noon)
	}
	if numKnown < 1000 {
		t.Errorf("%d identities came from the assembler, want at least 1000", numKnown)
	}
}

func TestDecode_WarnsOfACollisionWithAKnownHistogram(t *testing.T) {
	var log bytes.Buffer
	o := Options{Assembler: new(assembly.Assembler), Collisions: intake.NewCollisions(10, slog.New(slog.NewTextHandler(&log, nil)))}
	for _, name := range []string{"a_b_bucket", "a.b_bucket", "a_b_bucket"} {
		o.Assembler.Add(decodeBoth(t, o, floatSeries(name, 1, "le", "1")).Classic, assembly.Stored{}, noon)
	}
	if !strings.Contains(log.String(), "counted as one metric") {
		t.Errorf("log = %q, want a warning", &log)
	}
}

// FuzzScanLabels compares scanned labels with those of the general decoder.
func FuzzScanLabels(f *testing.F) {
	f.Add(floatSeries("lat_bucket", 1, "job", "a", "le", "1", "path", "/"))
	f.Add(writetest.Labels("A", "", "__name__", "x", "le", "1", "le", "2"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var got, want seriesLabels
		if err := wire.EachField(b[:len(b)-len(got.scan(b))], func(f wire.Field) error {
			l, err := readLabel(f.Bytes)
			want.decoded = append(want.decoded, l)
			return err
		}); err != nil {
			t.Fatal(err)
		}
		describe := func(l *seriesLabels) []any {
			name, edge := l.nameAndEdge()
			return []any{name, edge, string(l.appendOthers(nil)), l.all()}
		}
		if got, want := describe(&got), describe(&want); !reflect.DeepEqual(got, want) {
			t.Errorf("scan(%x) = %q, want %q", b, got, want)
		}
	})
}
