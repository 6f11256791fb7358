// Finds services as programs in Go do.
package main

import (
	"context"
	"fmt"
	"net"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
)

// Prints the address of the service "rpc" that answers a call through etcd's gRPC resolver.
func resolve(ctx context.Context, client *clientv3.Client) {
	builder, err := resolver.NewBuilder(client)
	check(err, "resolver")
	connection, err := grpc.Dial("etcd:///services/rpc", grpc.WithResolvers(builder), grpc.WithInsecure())
	check(err, "dial")
	var reached peer.Peer
	_, err = health.NewHealthClient(connection).Check(ctx, &health.HealthCheckRequest{}, grpc.WaitForReady(true), grpc.Peer(&reached))
	check(err, "call")
	fmt.Println(reached.Addr)
}

// Prints the numbers of SRV records and of addresses that Go's resolver finds for "web" at a DNS server.
func lookup(server string) {
	dns := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, server)
	}}
	_, records, err := dns.LookupSRV(context.Background(), "web", "tcp", "service.quorate.")
	check(err, "SRV")
	addresses, err := dns.LookupHost(context.Background(), "web.service.quorate.")
	check(err, "addresses")
	fmt.Println(len(records), len(addresses))
}
