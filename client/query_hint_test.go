package client

import (
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestQuery_TranslatesPromQLInItsError(t *testing.T) {
	q := window.Query{Metric: "rate(x_count[5m])"}
	_, queryErr := new(Client).Query(t.Context(), q)
	_, watchErr := newWatchRequest(q, WatchOptions{})

	for _, err := range []error{queryErr, watchErr} {
		if want := "query 'x{*}' with last=5m"; !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("error = %v, want %s", err, want)
		}
	}
}
