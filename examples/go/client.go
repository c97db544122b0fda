// A client for the HTTP API of namestore. It needs only the standard library: copy this file.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	firstAttemptTimeout = 2 * time.Second // doubles after each round, for a cluster that is slow
	attemptTimeoutMax   = 8 * time.Second // a node answers within 5 s
	pauseAfterRound     = 250 * time.Millisecond
)

// Client calls a cluster. Goroutines can share it.
type Client struct {
	URLs  []string    // all nodes, such as "https://n1:7301"
	Token string      // for nodes with [callers]
	HTTP  http.Client // set its Transport to trust your own certificate authority

	next atomic.Int32 // the node that answered last
}

// Error says why a call failed, and whether it was applied.
type Error struct {
	Reason  string `json:"reason"`  // see docs/errors.md; empty if no node answered
	Detail  string `json:"detail"`  // for logs
	Retry   string `json:"retry"`   // "safe", "same-id" or "never"
	Refusal string `json:"refusal"` // set if a name was refused, such as "TAKEN"
	Message string `json:"message"` // with Refusal: a sentence for your user

	// False: the request was not applied, and never will be. True: it may have been, or may still
	// be. To find out, repeat the call with the same key.
	PerhapsApplied bool `json:"-"`
}

func (e *Error) Error() string { return e.Detail }

// NewKey returns the Idempotency-Key for a new request.
func NewKey() string {
	key := make([]byte, 16)
	if _, err := rand.Read(key); err != nil {
		panic(err)
	}
	return hex.EncodeToString(key)
}

// Call sends a request to the nodes in turn, until one answers or ctx ends. Give ctx a deadline.
//
// The path follows "/v1/"; escape a name in it with url.PathEscape. The body is sent as JSON unless
// it is nil, and the answer is decoded into answer. All attempts have the same key, so the request
// is applied at most once. If the key is not new, an earlier call may have been applied, whatever
// this one's error says. An error of the cluster or of the network is an *Error.
func (c *Client) Call(ctx context.Context, key, method, path string, body, answer any) error {
	if key == "" || len(c.URLs) == 0 {
		return fmt.Errorf("a call needs a key from NewKey, and the URL of at least one node")
	}
	var content []byte
	if body != nil {
		var err error
		if content, err = json.Marshal(body); err != nil {
			return err
		}
	}
	first, timeout, perhapsApplied := int(c.next.Load()), firstAttemptTimeout, false
	for attempt := 0; ; attempt++ {
		node := (first + attempt) % len(c.URLs)
		request, err := http.NewRequest(method, c.URLs[node]+"/v1/"+path, bytes.NewReader(content))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Idempotency-Key", key)
		if c.Token != "" {
			request.Header.Set("Authorization", "Bearer "+c.Token)
		}
		failure := c.send(ctx, timeout, request, answer)
		if failure == nil {
			c.next.Store(int32(node))
			return nil
		}
		if failure.Refusal != "" { // the answer to the request, and so to all its attempts
			return failure
		}
		// An error concerns one attempt. The unknown outcome of an earlier one stays unknown.
		perhapsApplied = perhapsApplied || (failure.Retry != "safe" && failure.Retry != "never")
		failure.PerhapsApplied = perhapsApplied && method != http.MethodGet
		if failure.Retry == "never" {
			return failure
		}
		if (attempt+1)%len(c.URLs) == 0 {
			if timeout < attemptTimeoutMax {
				timeout *= 2
			}
			select {
			case <-time.After(pauseAfterRound):
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return failure
		}
	}
}

// send makes one attempt.
func (c *Client) send(ctx context.Context, timeout time.Duration, request *http.Request, answer any) *Error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// net/http repeats requests by itself, so even "connection refused" can follow a request that
	// arrived. Only an attempt that never had a connection was certainly not applied.
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	lost := func(err error) *Error {
		if connected.Load() {
			return &Error{Detail: err.Error(), Retry: "same-id"}
		}
		return &Error{Detail: err.Error(), Retry: "safe"}
	}

	response, err := c.HTTP.Do(request.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		return lost(err)
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return lost(err)
	}
	if response.StatusCode < 300 {
		if err := json.Unmarshal(content, answer); err != nil {
			return lost(err)
		}
		return nil
	}
	var failure Error
	if json.Unmarshal(content, &failure) != nil || failure.Reason == "" || failure.Retry == "" {
		return lost(fmt.Errorf("%s answered %s, which is not from a node", request.URL.Host, response.Status))
	}
	return &failure
}
