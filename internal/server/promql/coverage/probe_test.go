package coverage

import (
	"errors"
	"testing"
)

func TestQuery_IsPartialWithoutProof(t *testing.T) {
	f := func(proof string, want error) {
		t.Helper()
		p := &prober{call: fixedAPI(`{"result":[{"metric":{"job":"j"}}`+proof+`]}`, "", "")}
		list, err := p.sampleAt(t.Context(), "x", 100)
		if !errors.Is(err, want) || len(list) != 1 || list[0].Metric["job"] != "j" {
			t.Errorf("sampleAt with the proof %s = %v, %v; want the other series and %v", proof, list, err, want)
		}
	}
	const proof = `,{"metric":{"dmt_proof":"time"}`

	f(proof+`,"value":[100,"100"]}`, nil)
	f(proof+`,"values":[[90,"90"],[100,"100"]]}`, nil)
	f("", ErrPartial)
	f(proof+`}`, ErrPartial)

	// VictoriaMetrics evaluates an earlier time, or repeats an earlier step.
	f(proof+`,"value":[100,"70"]}`, ErrPartial)
	f(proof+`,"values":[[90,"90"],[100,"90"]]}`, ErrPartial)
}
