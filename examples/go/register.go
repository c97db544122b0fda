// Registers a name from Go.
//
//	go run . 127.0.0.1:7101 user:alice account-17
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	namestorev1 "example/namestore/v1"
)

// Every attempt sends the same message, and so the same request_id. That makes retries safe.
const serviceConfig = `{
  "loadBalancingConfig": [{"round_robin": {}}],
  "methodConfig": [{
    "name": [{"service": "namestore.v1.NameRegistry"}],
    "retryPolicy": {
      "maxAttempts": 5,
      "initialBackoff": "0.1s",
      "maxBackoff": "1s",
      "backoffMultiplier": 2,
      "retryableStatusCodes": ["UNAVAILABLE", "RESOURCE_EXHAUSTED", "ABORTED"]
    }
  }]
}`

func connect(endpoint string) (*grpc.ClientConn, error) {
	return grpc.NewClient(
		endpoint, // such as dns:///namestore.internal:7101, a name with the addresses of all nodes
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(serviceConfig),
		// Notices a node that vanished. Nodes permit a ping every 5 s.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
	)
}

// reasonOf returns the reason that a namestore server gave, such as NOT_OWNER. Empty: the error comes
// from the connection or a proxy, which do not know whether the request was applied.
func reasonOf(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "namestore" {
			return info.Reason
		}
	}
	return ""
}

func main() {
	conn, err := connect(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	requestID := make([]byte, 16)
	if _, err := rand.Read(requestID); err != nil {
		log.Fatal(err)
	}
	request := &namestorev1.RegisterRequest{Name: os.Args[2], Owner: os.Args[3], RequestId: requestID}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	answer, err := namestorev1.NewNameRegistryClient(conn).Register(ctx, request)
	switch reason := reasonOf(err); {
	case err == nil && answer.Registered:
		fmt.Println("granted", answer.Record.Name)
	case err == nil:
		fmt.Println("refused:", answer.Refusal)
	case reason == "INVALID_NAME" || reason == "INVALID_ARGUMENT" || reason == "REQUEST_ID_REUSED":
		fmt.Println(reason, err) // not applied; a retry does not help
	default:
		// Perhaps applied. To find out, send the same request again, with the same request_id.
		fmt.Println("unknown:", reason, err)
	}
}
