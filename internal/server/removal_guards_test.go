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
		plan(`service="demo",env!="prod"`, "*", `"lost"`)
		plan(`env!="prod"`, "demo-1", `"lost"`)

		// Values that have lost their labels may be those to spare.
		m.add(`shop{overflow="true"}`, "pay-1", "1m")
		plan(`env!="prod"`, "pay-1", "have lost their labels")
		plan(`env!="prod",overflow!="true"`, "pay-1", `"lost"`)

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

		// A node that was alone needs no consent. The whole fleet would lose its own resolution in a quarantine.
		m.add("b", "web-1", "1m")
		m.add("b", "web-2", "100d")
		m.expect("Quarantine", `"metric":"b"`, rejected)
		m.expect("PlanRemoval", `"request":{`+ofWeb2("b")+`}`, `"lost":[]`)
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

		// Values age in a quarantine.
		m.expect("Quarantine", ofWeb2("d"), `"values":"0"`)
		m.add("d", "web-1", "3d")
		m.add("d", "web-2", "3d", "1m")
		m.expect("Quarantine", ofWeb2("d")+`,"release":true`, rejected)
		m.expect("Quarantine", ofWeb2("d")+`,"release":true,"last":"1h"`, `"values":"1"`)
		m.expect("Quarantine", ofWeb2("d")+`,"release":true`+consent, `"width":"10m"`)
	})
}
