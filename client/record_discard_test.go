package client

import (
	"context"
	"math"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// callEveryMethod calls each exported method of v with invalid or arbitrary arguments, and then those of the results.
// It expects no error. So a new method cannot forget the recorder that discards.
func callEveryMethod(t *testing.T, v reflect.Value) {
	one := sketch.New(sketch.DefaultPrecision)
	one.AddInt(1)
	argumentByType := map[reflect.Type]reflect.Value{reflect.TypeFor[context.Context](): reflect.ValueOf(t.Context())}
	for _, a := range []any{"not valid", int64(1), uint64(1), math.NaN(), []int64{1}, []float64{1}, []string{"a"}, time.Time{}, time.Second, one} {
		argumentByType[reflect.TypeOf(a)] = reflect.ValueOf(a)
	}

	for method, f := range v.Methods() {
		var arguments []reflect.Value
		for in := range f.Type().Ins() {
			arguments = append(arguments, argumentByType[in])
		}

		call := f.Call
		if f.Type().IsVariadic() {
			call = f.CallSlice
		}
		for _, result := range call(arguments) {
			if err, ok := reflect.TypeAssert[error](result); ok {
				t.Errorf("%v.%s = %v, want nil", v.Type(), method.Name, err)
			} else if result.Kind() == reflect.Pointer {
				callEveryMethod(t, result)
			}
		}
	}
}

func TestDiscardRecorder_AcceptsEveryCall(t *testing.T) {
	r := DiscardRecorder()
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			callEveryMethod(t, reflect.ValueOf(r))
			callEveryMethod(t, reflect.ValueOf(r)) // after Close
		})
	}
	wg.Wait()
}

func TestDiscardRecorder_DoesNotAllocate(t *testing.T) {
	r := DiscardRecorder()
	vec := r.Vec("m_ms", "route")
	local := r.Metric("m").Local()
	allocations := testing.AllocsPerRun(2*localBufferLen, func() {
		r.AddInt("m", 1)
		vec.With("/cart").AddDuration(time.Second)
		local.AddInt(1)
	})
	if allocations != 0 {
		t.Errorf("discarding values allocates %v times, want 0", allocations)
	}
}
