// Short links that are kept in namestore alone: the target is the payload of the name.
//
//	go run . -nodes http://127.0.0.1:7301,http://127.0.0.1:7302 add docs https://example.org/docs
//	go run . -nodes http://127.0.0.1:7301,http://127.0.0.1:7302 get docs
//
// One call is enough here, because the program writes nothing else. Do not register a name and then
// write a row or a document: a crash or a pause in between loses the name, or gives it two owners.
// docs/how-it-works.md says which way to follow instead.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// Exit codes.
const (
	done           = 0
	refused        = 1 // also: there is no such link
	wrongUsage     = 2
	notApplied     = 3
	perhapsApplied = 4
)

type record struct {
	Payload []byte `json:"payload"`
}

func main() {
	os.Exit(run())
}

func run() int {
	nodes := flag.String("nodes", "http://127.0.0.1:7301", "the URLs of all nodes, separated by commas")
	timeout := flag.Duration("timeout", 15*time.Second, "the time for all attempts together")
	earlierKey := flag.String("key", "", "the key of an earlier request whose outcome is unknown")
	flag.Parse()

	client := &Client{URLs: strings.Split(*nodes, ","), Token: os.Getenv("NAMESTORE_TOKEN")}
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	key := *earlierKey
	if key == "" {
		key = NewKey()
	}

	var link record
	var err error
	path := "names/" + url.PathEscape("link:"+flag.Arg(1))
	switch {
	case flag.Arg(0) == "add" && flag.NArg() == 3:
		err = client.Call(ctx, key, http.MethodPut, path, record{[]byte(flag.Arg(2))}, &link)
	case flag.Arg(0) == "get" && flag.NArg() == 2:
		err = client.Call(ctx, key, http.MethodGet, path, nil, &link)
	default:
		fmt.Fprintln(os.Stderr, "usage: links [OPTIONS] add SLUG TARGET | get SLUG")
		flag.PrintDefaults()
		return wrongUsage
	}

	var failure *Error
	switch {
	case err == nil:
		fmt.Printf("%s -> %s\n", flag.Arg(1), link.Payload)
		return done
	case !errors.As(err, &failure):
		fmt.Fprintln(os.Stderr, err)
		return wrongUsage
	case failure.Refusal != "":
		fmt.Fprintln(os.Stderr, failure.Message)
		return refused
	case failure.Reason == "NAME_NOT_FOUND":
		fmt.Fprintln(os.Stderr, "There is no such link.")
		return refused
	case failure.PerhapsApplied || *earlierKey != "":
		fmt.Fprintf(os.Stderr, "perhaps applied: %v\nTo find out, repeat the command with -key %s\n", err, key)
		return perhapsApplied
	default:
		fmt.Fprintf(os.Stderr, "not applied: %v\n", err)
		return notApplied
	}
}
