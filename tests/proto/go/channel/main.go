// Command channel prints the checks that it gets over a channel with the settings of docs/guides/grpc.md.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"tallymq.example/tallymq/tallymqv1"
)

func main() {
	addresses := os.Getenv("TALLYMQ_SERVER")
	nodes := manual.NewBuilderWithScheme("nodes")
	var state resolver.State
	for address := range strings.SplitSeq(addresses, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address, ServerName: address})
	}
	nodes.InitialState(state)
	conn, err := grpc.NewClient("nodes:///tallymq",
		grpc.WithResolvers(nodes),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true,
		}))
	if err != nil {
		log.Fatal(err)
	}
	for {
		fmt.Println("broken", printChecks(tallymqv1.NewBrokerClient(conn)))
		time.Sleep(time.Second)
	}
}

func printChecks(broker tallymqv1.BrokerClient) error {
	checks, err := broker.Checks(context.Background(), &tallymqv1.ChecksRequest{ProducerGroup: "go"})
	for err == nil {
		var check *tallymqv1.TransactionCheck
		if check, err = checks.Recv(); err == nil {
			fmt.Println(check.GetId())
		}
	}
	return err
}
