package server_test

import (
	"strings"
	"testing"
	"time"
)

func TestReads_MergeNoDifferentUnits(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		// Each cluster has only one unit of "apart".
		first, second := startCluster(t, 1), startCluster(t, 1)
		at := time.Now().Unix() - 60
		for _, metric := range []string{`lat{__res_unit="s"}`, `lat{__res_unit="ms"}`, `apart{__res_unit="s"}`, "a_ms", "a_seconds"} {
			addAt(t, first, metric, "web-1", at, 1)
		}
		addAt(t, second, `apart{__res_unit="ms"}`, "web-2", at, 1)

		f := func(address, method, fields string, isRejected bool) {
			t.Helper()
			status, body := dial(t, address).post(method, "{"+fields+"}")
			if strings.Contains(body, `"reason":"mixed_units"`) != isRejected || (status != 200) != isRejected {
				t.Errorf("%s with %s = %d %s, want it rejected for its units: %t", method, fields, status, body, isRejected)
			}
		}

		for address, name := range map[string]string{first.Addr(0): "lat", startGateway(t, nil, first, second).Addr(): "apart"} {
			metric := `"last":"1h","metric":"` + name
			for _, method := range []string{"Query", "QueryStream", "Outliers", "Explain"} {
				f(address, method, metric+`"`, true)
				f(address, method, metric+`{unit=\"s\"}"`, false)
			}
			f(address, "Query", metric+`","group_by":["unit"]`, false)
			f(address, "Query", metric+`","presence_only":true`, false)
			f(address, "Explain", `"last":"1h","metric":"a_ms","base_metric":"a_seconds"`, true)
		}
	})
}
