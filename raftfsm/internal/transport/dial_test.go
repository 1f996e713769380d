package transport

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A member must not depend on its peer to reject a connection that names no cluster.
func TestLayer_SendsNothingWithoutAClusterID(t *testing.T) {
	for cluster, wantRequest := range map[string]bool{"": false, "c1": true} {
		synctest.Test(t, func(t *testing.T) {
			ours, theirs := net.Pipe()
			received := make(chan string)
			go func() {
				request, _ := io.ReadAll(theirs) // until Dial gives up
				received <- string(request)
			}()

			dial := func(context.Context, string) (net.Conn, error) { return ours, nil }
			l := NewLayer("127.0.0.1:1", fakeMember{cluster: cluster, id: serverID("a", uuidA)}, dial, testQueueDelay)
			defer l.Close()

			_, err := l.Dial(Endpoint(serverID("b", uuidB), "127.0.0.1:2"), time.Second)
			if err == nil || strings.Contains(err.Error(), "cluster id is not known") == wantRequest {
				t.Errorf("cluster %q: Dial = %v, want an error that names the missing ID: %v", cluster, err, !wantRequest)
			}
			if request := <-received; (request != "") != wantRequest {
				t.Errorf("cluster %q: Dial sent %q, want a request: %v", cluster, request, wantRequest)
			}
		})
	}
}
