package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestIsException_TellsExceptionsFromExplicitConditions(t *testing.T) {
	for condition, want := range map[string]bool{
		`env!="prod"`: true, `env!~"prod.*"`: true, `env!~"prod|"`: true, `env=~"test|"`: true, `env=~"(test)?"`: true,
		`env="prod"`: false, `env=~"t.*"`: false, `env=~".*"`: false, `env=~".+"`: false,
		`env=""`: false, `env!=""`: false, `env!~".+"`: false,
	} {
		sel, err := window.ParseSelector("m{" + condition + ",*}")
		if err != nil {
			t.Fatal(err)
		}
		if got := isException(sel.Conditions()[0]); got != want {
			t.Errorf("isException(%s) = %t, want %t", condition, got, want)
		}
	}
}
