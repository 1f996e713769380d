package remotewrite

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func message(n protowire.Number, content ...byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), content)
}

func TestDecodeV2_StartTimes(t *testing.T) {
	h, hour, minute := nativeHistogramOf(t, 1.1, 3), noon.Add(-time.Hour), noon.Add(-time.Minute)
	ms := func(t time.Time) uint64 { return uint64(t.UnixMilli()) }
	bucket := func(more ...byte) []byte {
		labels := writetest.Labels("__name__", "lat_bucket", "instance", "a", "le", "+Inf")
		return append(labels, message(2, slices.Concat(doubleField(1, 1), varintField(2, ms(noon)), more)...)...)
	}
	for name, c := range map[string]struct {
		series []byte
		want   int64
	}{
		"histogram":            {writetest.Histogram(latLabels(), noon, h, varintField(17, ms(hour))...), hour.UnixNano()},
		"series":               {writetest.CreatedV2(writetest.Histogram(latLabels(), noon, h), hour), hour.UnixNano()},
		"both":                 {writetest.CreatedV2(writetest.Histogram(latLabels(), noon, h, varintField(17, ms(minute))...), hour), minute.UnixNano()},
		"a clock that's ahead": {writetest.Histogram(latLabels(), noon, h, varintField(17, ms(noon)+1)...), 0},
		"sample":               {bucket(varintField(3, ms(minute))...), minute.UnixNano()},
		"series of a sample":   {writetest.CreatedV2(bucket(), hour), hour.UnixNano()},
	} {
		r := decodeV2(t, Options{}, c.series)
		var got []int64
		for _, p := range r.Points {
			got = append(got, p.Start)
		}
		for _, s := range r.Classic.Samples {
			got = append(got, s.Start)
		}
		if !slices.Equal(got, []int64{c.want}) {
			t.Errorf("DecodeV2(%s) has the starts %v, want %d", name, got, c.want)
		}
	}
}

func TestDecodeV2_CountsAllButRejectionsAsWritten(t *testing.T) {
	h := nativeHistogramOf(t, 1.1, 3)
	r := decodeV2(t, Options{}, floatSeries("up", 1), append(writetest.Histogram(latLabels(), noon, h), message(3)...),
		writetest.Histogram(latLabels(), noon, h, varintField(14, gaugeHint)...), writetest.Histogram(writetest.Labels("__name__", "\n"), noon, h))
	if got, want := r.Report.Written, (Written{Samples: 1, Histograms: 2, Exemplars: 1}); got != want {
		t.Errorf("Written = %+v, want %+v", got, want)
	}
}

func TestDecodeV2_ChecksSymbols(t *testing.T) {
	symbols := slices.Concat(message(4), message(4, 'a'))
	series := func(refs ...byte) []byte { return message(5, message(1, refs...)...) }
	for want, request := range map[string][]byte{
		"":             slices.Concat(series(1, 1), symbols),
		"odd number":   slices.Concat(symbols, series(1)),
		"symbol 2":     slices.Concat(symbols, series(1, 2)),
		"first symbol": message(4, 'a'),
		"1000 labels":  slices.Concat(symbols, series(make([]byte, 2002)...)),
		"1.0":          writetest.Request(floatSeries("up", 1)),
	} {
		if _, err := DecodeV2(request, Options{}); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("DecodeV2 = %v, want %q", err, want)
		}
	}
}

// The length of a symbol is added to the memory estimate at every use.
func TestDecodeV2_BoundsTheExpansionOfSymbols(t *testing.T) {
	refs := bytes.Repeat([]byte{1}, 2*maxLabels)
	request := slices.Concat(message(4), message(4, make([]byte, 1<<17)...), message(5, append(message(1, refs...), message(3)...)...))
	if _, err := DecodeV2(request, Options{}); !errors.Is(err, intake.ErrTooLarge) {
		t.Errorf("DecodeV2 = %v, want ErrTooLarge", err)
	}
}
