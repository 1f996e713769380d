package remotewrite

import (
	"fmt"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/remotewrite/writetest"
)

func TestDecode_IdentityDependsOnTheSeriesAlone(t *testing.T) {
	identify := func(all ...[]string) (identities []string) {
		t.Helper()
		var series [][]byte
		for _, labels := range all {
			series = append(series, writetest.Histogram(writetest.Labels(labels...), noon, new(dto.Histogram)))
		}
		request := writetest.Request(series...)
		r, err := DecodeV1(request, Options{})
		if err != nil || len(r.Points) != len(all) {
			t.Fatalf("DecodeV1 = %+v, %v, want %d points", r, err, len(all))
		}
		clear(request) // overwrite the request, to check that no point refers to its memory
		for _, p := range r.Points {
			identities = append(identities, fmt.Sprintf("%s %s %x %x %x %x", p.Metric, p.Node, p.Stream.Key, p.Stream.Sender.ID, p.Stream.Group, p.Replica))
		}
		return identities
	}
	all := [][]string{
		{"__name__", "m", "instance", "a", "job", "j", "route", "/"},
		{"route", "/x", "job", "j", "instance", "a", "__name__", "m"},
		{"__name__", "n", "instance", "a", "job", "j"},
		{"__name__", "n", "instance", "a", "job", "j", "__replica__", "2"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", "p"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", "q"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", ""},
		{"__name__", "n", "instance", "a", "job", "j", "rpc.method", "p"},
		{"__name__", "n", "instance", "b"},
	}
	together := identify(all...)
	for i, labels := range all {
		if alone := identify(labels)[0]; together[i] != alone {
			t.Errorf("%q after other series = %s, want %s", labels, together[i], alone)
		}
	}
	// Stored checkpoints depend on these hashes, so they must not change.
	if want := `m{job="j",route="/"} a 1f1fd49ddccbee9b481d831a23aa20d4 479fa0097634fb9d 62c66a7a e3b0c44298fc1c14`; together[0] != want {
		t.Errorf("identity = %s, want %s", together[0], want)
	}
}
