package server_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/server"
)

func TestMetrics_NamesOnlyOmitsLabelsAndTakesNoSelector(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startReady(t, server.Options{}).Addr())
		if status, text := c.post("AddValues", `{"metric":"m{pod=\"a\"}","node":"n","values":[1]}`); status != http.StatusOK {
			t.Fatalf("AddValues = %d %s, want success", status, text)
		}

		f := func(body string, wantStatus int, want string) {
			t.Helper()
			if status, text := c.post("Metrics", body); status != wantStatus || !strings.Contains(text, want) {
				t.Errorf("Metrics(%s) = %d %s, want %d with %s", body, status, text, wantStatus, want)
			}
		}
		f(`{"names_only":true}`, http.StatusOK, `"metric":"m"`)
		f(`{"names_only":true,"selector":"other{*}"}`, http.StatusBadRequest, "takes no selector")
	})
}
