package server_test

import (
	"fmt"
	"strings"
	"testing"
)

// guardedMember sends requests over HTTP, and checks a part of each response.
type guardedMember struct {
	t    *testing.T
	post func(method, body string, headers ...string) (int, string)
}

func (m guardedMember) expect(method, fields, want string) {
	m.t.Helper()
	if _, body := m.post(method, "{"+fields+"}"); !strings.Contains(body, want) {
		m.t.Errorf("%s with %s = %s, want %s", method, fields, body, want)
	}
}

func (m guardedMember) add(metric, node string, ages ...string) {
	m.t.Helper()
	for _, age := range ages {
		m.expect("AddValues", fmt.Sprintf(`"metric":%q,"node":%q,"values":[1],"at":%q`, metric, node, age), `"count":"1"`)
	}
}

func TestRemoval_RejectsAnExceptionThatSparesNothing(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		for _, labels := range []string{`{environment="prod"}`, `{environment="test"}`, ``} {
			m.add("cart"+labels, "web-1", "1m")
		}

		request := func(condition string) string { return fmt.Sprintf(`"metric":%q,"last":"1h"`, "cart{"+condition+"}") }
		for _, condition := range []string{`env!="prod"`, `environment!="Prod"`, `environment!="pr.*"`, `env!~"prod"`, `instance!="web-1"`} {
			const want = `"reason":"spares_nothing"`
			m.expect("Delete", request(condition), want)
			m.expect("Quarantine", request(condition), want)
			m.expect("Quarantine", request(condition)+`,"release":true`, want)
			m.expect("PlanRemoval", `"delete":true,"request":{`+request(condition)+`}`, want)
		}

		// An exception must also work within the other conditions and the nodes, and so must each of its alternatives.
		m.add(`shop{service="cart",environment="prod"}`, "cart-1", "1m")
		m.add(`shop{service="pay",env="prod"}`, "pay-1", "1m")
		m.add(`shop{service="pay",env="staging"}`, "pay-1", "1m")
		m.add(`shop{service="demo",env="test"}`, "demo-1", "1m")
		plan := func(conditions, nodes, want string) {
			t.Helper()
			m.expect("PlanRemoval", fmt.Sprintf(`"delete":true,"request":{"metric":%q,"nodes":[%q],"last":"1h"}`, "shop{"+conditions+"}", nodes), want)
		}
		plan(`service="cart",env!="prod"`, "*", "spares nothing")
		plan(`env!="prod"`, "cart-*", "spares nothing")
		plan(`env!~"prod|stagign"`, "*", `\"stagign\"`)
		plan(`env!="prod"`, "*", `would not spare the label sets with environment=`)
		plan(`env!~"prod|staging",environment!="prod"`, "*", `"lost"`)
		plan(`service="pay",env!~"(prod|stage)"`, "*", `has an unused alternative, because no label set of shop{service=`)
		plan(`service="pay",env!~"(?i)^(?:PROD(uction)?|qa)$"`, "*", `(?:qa)`)

		// The values of another team or node do not count.
		plan(`service="demo",env!="prod"`, "*", "spares nothing")
		plan(`service!="pay",service!="cart",env!="prod"`, "*", "spares nothing")
		plan(`env!="prod"`, "demo-1", "on the selected nodes")

		// The exceptions on one label may overlap.
		plan(`service="pay",env!="prod",env!~"pr.*"`, "*", `"lost"`)

		// So may those for one value under a renamed label, as the error for the old label advises.
		m.add(`shop{service="move",env="prod",environment="prod"}`, "move-1", "1m")
		m.add(`shop{service="move",environment="prod"}`, "move-1", "1m")
		m.add(`shop{service="move",env="dev"}`, "move-1", "1m")
		plan(`service="move",env!="prod"`, "*", "Add an exception for them")
		plan(`service="move",env!="prod",environment!="prod"`, "*", `"lost"`)

		// Values that have lost their labels may be those to spare.
		m.add(`shop{overflow="true"}`, "pay-1", "1m")
		plan(`env!="prod"`, "pay-1", "have lost their labels")
		plan(`env!="prod",overflow!="true"`, "pay-1", `"lost"`)

		// A release accepts the selector of a quarantine.
		const ofLater = `"metric":"later{env!=\"prod\"}"`
		m.expect("Quarantine", ofLater, `"values":"0"`)
		m.add(`later{env="test"}`, "web-1", "1m")
		m.expect("Quarantine", ofLater+`,"release":true`, `"values":"1"`)

		// Quarantined label sets count, and a command that takes nothing needs no check.
		m.expect("Quarantine", request(`environment="prod"`), `"values":"1"`)
		m.expect("Delete", request(`environment!="prod"`), `"values":"2"`)
		m.expect("Delete", request(`environment="test",env!="prod"`), `"values":"0"`)
		m.expect("Quarantine", request(`env=~".*"`)+`,"release":true`, `"values":"1"`)
	})
}

func TestRemoval_CoarsensOnlyWithConsent(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		const rejected, consent = `"reason":"coarsens"`, `,"allow_coarsening":true`
		ofWeb2 := func(metric string) string { return fmt.Sprintf(`"metric":%q,"nodes":["web-2"]`, metric) }

		m.add("a", "web-1", "100d", "1m")
		m.add("a", "web-2", "100d", "1m")
		for _, window := range []string{``, `,"from":"1","align":"outward"`, `,"last":"200d"`} {
			m.expect("Delete", ofWeb2("a")+window, rejected)
			m.expect("Quarantine", ofWeb2("a")+window, rejected)
		}
		m.expect("Delete", ofWeb2("a")+`,"last":"30d"`, `"values":"1"`)
		m.expect("Quarantine", ofWeb2("a")+consent, `"width":"1d"`)

		// The resolution has gone already.
		m.expect("Quarantine", ofWeb2("a")+`,"release":true`, `"values":"1"`)
		m.expect("Delete", ofWeb2("a"), `"values":"1"`)

		// A node that was alone takes its fine buckets with it in a delete, but would lack them after a release.
		m.add("b", "web-1", "1m")
		m.add("b", "web-2", "100d")
		m.expect("Quarantine", `"metric":"b"`, rejected)
		m.expect("Quarantine", ofWeb2("b"), rejected)
		m.expect("Delete", ofWeb2("b"), `"values":"1"`)

		// A label set limits the resolution of the others only while it has values.
		m.add(`c{pod="1"}`, "web-1", "100d")
		m.add(`c{pod="2"}`, "web-2", "100d", "1m")
		m.expect("Delete", ofWeb2(`c{pod="2"}`)+`,"to":"50d","align":"outward"`, rejected)
		m.expect("PlanRemoval", `"delete":true,"request":{`+ofWeb2("c{*}")+`}`, `"lost":[]`)

		// Its release would limit them again, so the quarantine needs the consent. A release needs it only for its own selector.
		m.expect("Quarantine", ofWeb2("c{*}"), rejected)
		m.expect("Quarantine", ofWeb2("c{*}")+consent, `"values":"2"`)
		m.expect("Quarantine", ofWeb2("c{*}")+`,"release":true`, rejected)
		m.expect("Quarantine", ofWeb2(`c{pod="2"}`)+`,"release":true`, `"values":"2"`)

		// Quarantined values have fine buckets too.
		m.expect("Quarantine", `"metric":"e"`, `"values":"0"`)
		m.add("e", "web-1", "3d")
		m.add("e", "web-2", "3d")
		m.expect("Delete", ofWeb2("e"), rejected)
		m.expect("Quarantine", `"metric":"e","release":true`, rejected)

		// Each label set loses its buckets only between its own first and last deleted value.
		m.add(`f{pod="1"}`, "web-2", "5d")
		m.add(`f{pod="2"}`, "web-2", "3d")
		m.add(`f{pod="1"}`, "web-1", "4d")
		m.expect("Delete", ofWeb2("f{*}"), `"values":"2"`)

		// Values age in a quarantine.
		m.expect("Quarantine", ofWeb2("d"), `"values":"0"`)
		m.add("d", "web-1", "3d")
		m.add("d", "web-2", "3d", "1m")
		m.expect("Quarantine", ofWeb2("d")+`,"release":true`, rejected)
		m.expect("Quarantine", ofWeb2("d")+`,"release":true,"last":"1h"`, `"values":"1"`)
		m.expect("Quarantine", ofWeb2("d")+`,"release":true`+consent, `"width":"10m"`)
	})
}

// A refusal names only a window that is not empty, and that the next request can use as it is.
func TestRemoval_AdvisesAUsableWindow(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		const ofWeb2 = `"metric":"lat","nodes":["web-2"],`
		m.add("lat", "web-2", "2026-02-28T23:30:00Z")

		m.expect("Delete", ofWeb2+`"from":"2026-02-28T23:30:00Z","to":"2026-02-28T23:40:00Z"`, `buckets of up to 10m"`)
		m.expect("Delete", ofWeb2+`"from":"2026-02-28T23:30:00Z"`, `"limit":"2026-02-28T23:40:00Z"`)
		m.expect("Delete", ofWeb2+`"from":"2026-02-28T23:41:00Z"`, `"limit":"from 2026-02-28T23:40:00Z on"`)
		m.expect("Delete", ofWeb2+`"from":"2026-02-28T23:40:00Z"`, `"values":"0"`)
	})
}
