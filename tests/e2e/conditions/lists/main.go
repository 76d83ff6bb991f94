// Program lists reads with RangeStream, as the API server of Kubernetes 1.37 does. etcd's client never retries that call.
//
//	lists ENDPOINT...
//
// It connects, prints a line, and lists once it has read one. It exits with 1 if a list fails.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	list(client)
	fmt.Println("ready")
	fmt.Scanln()
	for range 40 {
		time.Sleep(100 * time.Millisecond) // so that the client connects to each member again meanwhile
		list(client)
	}
}

func list(client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	stream, err := client.GetStream(ctx, "rotation/", clientv3.WithPrefix())
	if err == nil {
		_, err = clientv3.GetStreamToGetResponse(stream)
	}
	if err != nil {
		log.Fatal(err)
	}
}
