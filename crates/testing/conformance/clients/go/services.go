// Finds services as programs in Go do.
package main

import (
	"context"
	"fmt"
	"net"
	"time"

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

// Calls the service "rpc" with both of gRPC's balancing policies, and prints each address when it first responds.
func balance(ctx context.Context, client *clientv3.Client) {
	connections := map[string]*grpc.ClientConn{}
	for _, policy := range []string{"pick_first", "round_robin"} {
		builder, err := resolver.NewBuilder(client)
		check(err, "resolver")
		config := grpc.WithDefaultServiceConfig(fmt.Sprintf(`{"loadBalancingPolicy":%q}`, policy))
		connections[policy], err = grpc.Dial("etcd:///services/rpc", grpc.WithResolvers(builder), grpc.WithInsecure(), config)
		check(err, "dial")
	}
	seen := map[string]bool{}
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		for policy, connection := range connections {
			var reached peer.Peer
			_, err := health.NewHealthClient(connection).Check(ctx, &health.HealthCheckRequest{}, grpc.Peer(&reached))
			if line := fmt.Sprint(policy, " ", reached.Addr); err == nil && !seen[line] {
				seen[line] = true
				fmt.Println(line)
			}
		}
	}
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
