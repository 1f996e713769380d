package senders

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

func newSearchedView() *View {
	v := newView()
	for _, node := range []string{"web-1", "web-2", "web-2", "web-3:9100"} {
		record(v, stream.ReasonConflict, "http_server_duration", node)
	}
	record(v, outcome.Reason{Code: "new_values"}, "http_size", "web-1")
	record(v, nodeLoss("memory"), "queue", "edge-7")
	record(v, nodeLoss("memory"), "queue_count", "queue")
	record(v, outcome.Rejection("bad_metric", ""), " odd[", "edge-9")
	for i := range outcome.MaxNodes + 2 {
		record(v, stream.ReasonLate, "fleet", fmt.Sprint("pod-", i))
	}
	return v
}

// summarise returns the name and points of each row, and the number of unsearchable rows.
func summarise(rows []*dmtv1.SenderOutcome, unsearchable uint32) string {
	var text strings.Builder
	for _, r := range rows {
		fmt.Fprintf(&text, "%s=%d ", r.GetName(), r.GetPoints())
	}
	return fmt.Sprint(text.String(), "?", unsearchable)
}

// A search must give the same result whether or not the member with the rows has applied it.
func TestSearch_FindsNamesPatternsAndNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSearchedView()
		whole := func() []*dmtv1.SenderOutcome { return v.Local(&dmtv1.PeerSendersRequest{}).GetOutcomes() }

		f := func(name, node, want string) {
			t.Helper()
			req := &dmtv1.SendersRequest{Name: name, Node: node}
			s, err := parseSearch(req)
			if err != nil {
				t.Fatal(err)
			}

			for kind, rows := range map[string][]*dmtv1.SenderOutcome{
				"searched": v.Local(&dmtv1.PeerSendersRequest{Search: req}).GetOutcomes(), "all": whole(),
			} {
				found, unsearchable := s.runForCaller(new(auth.Caller), rows)
				if got := summarise(found, *unsearchable); got != want {
					t.Errorf("%v with %s rows = %s, want %s", req, kind, got, want)
				}
			}
		}

		for _, name := range []string{
			"http.server.duration", " http_server_duration ", `http_server_duration_bucket{le="[1"}`, "http.server.*", "*duration_sum",
		} {
			f(name, "", "http_server_duration=4 ?0")
		}
		f("http_*", "", "http_server_duration=4 http_size=1 ?0")
		f("queue", "", "queue=1 ?0")
		f("", "queue", "queue_count=1 ?1")
		f("queue_count", "", "queue_count=1 ?0")
		f(`*odd\[`, "", " odd[=1 ?0")

		f("web-2", "", "http_server_duration=2 ?1")
		f(" web-3 ", "", "http_server_duration=1 ?1")
		f("web-[12]", "", "http_server_duration=3 http_size=1 ?1")
		f("", "edge-7", "queue=1 ?1")
		f("http_*", "web-1", "http_server_duration=1 http_size=1 ?0")
		f("queue", "web-1", "?0")
		f("fleet", "pod-100", "?1")
	})
}

func TestSearch_RejectsInvalidPatterns(t *testing.T) {
	for field, req := range map[string]*dmtv1.SendersRequest{"name: ": {Name: "["}, "node: ": {Node: "web-[9-1]"}} {
		if err := CheckSearch(req); err == nil || !strings.HasPrefix(err.Error(), field) {
			t.Errorf("CheckSearch(%v) = %v, want an error that begins with %q", req, err, field)
		}
	}
}
