package integration

import (
	"errors"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestQuery_WrapsErrNoDataOnlyForCommands(t *testing.T) {
	c := clustertest.Start(t, 1).Client()
	if _, err := c.AddValues(t.Context(), `m{a="1"}`, "web-1", []int64{1}, nil, ""); err != nil {
		t.Fatal(err)
	}

	q := window.Query{Metric: `m{instance="web-1",*}`, Span: window.Last(time.Hour)}
	if _, err := c.Query(t.Context(), q); err != client.ErrNoData {
		t.Errorf("Query = %#v, want ErrNoData itself", err)
	}

	clienthook.Of(c).IncludeHints()
	_, err := c.Query(t.Context(), q)
	if hinted, _ := errors.AsType[api.HintError](err); hinted.Hint == nil || !errors.Is(err, client.ErrNoData) {
		t.Errorf("Query after IncludeHints = %#v, want ErrNoData with a hint", err)
	}
}
