// Command consul-client uses the discovery calls of Consul's Go client at $CONSUL_HTTP_ADDR, and
// prints what it finds.
package main

import (
	"fmt"
	"log"
	"time"

	"github.com/hashicorp/consul/api"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// await follows the passing instances with blocking queries, until there are so many.
func await(client *api.Client, count int) []*api.ServiceEntry {
	options := &api.QueryOptions{WaitTime: 5 * time.Second}
	for {
		entries, meta, err := client.Health().Service("go", "blue", true, options)
		check(err)
		if len(entries) == count {
			return entries
		}
		options.WaitIndex = meta.LastIndex
	}
}

func main() {
	client := must(api.NewClient(api.DefaultConfig()))
	agent := client.Agent()
	fmt.Println("has a leader:", must(client.Status().Leader()) != "")
	fmt.Println(must(client.Catalog().Datacenters()), must(agent.Self())["Config"]["Datacenter"])

	check(agent.ServiceRegisterOpts(&api.AgentServiceRegistration{
		ID: "go-1", Name: "go", Address: "127.0.0.1", Port: 81,
		Tags: []string{"blue"}, Meta: map[string]string{"zone": "a"},
		Check: &api.AgentServiceCheck{TTL: "10m", DeregisterCriticalServiceAfter: "1h"},
	}, api.ServiceRegisterOpts{ReplaceExistingChecks: true}))
	fmt.Println(must(agent.Checks())["service:go-1"].Status)
	check(agent.UpdateTTL("service:go-1", "fine", api.HealthPassing))
	entry := await(client, 1)[0]
	fmt.Printf("%v %v\n", entry.Service.ID, entry.Checks.AggregatedStatus())
	fmt.Println(entry.Service.Address, entry.Service.Port, entry.Service.Tags, entry.Service.Meta)

	listed, _, err := client.Catalog().Service("go", "", nil)
	check(err)
	fmt.Println(listed[0].ServiceID, listed[0].ServiceName, listed[0].ServicePort, listed[0].ServiceTags)
	checks, _, err := client.Health().Checks("go", nil)
	check(err)
	fmt.Println(checks[0].CheckID, checks[0].ServiceID, checks[0].Status)
	own, _, err := agent.Service("go-1", nil)
	check(err)
	fmt.Println(own.Service, own.Port, must(agent.Services())["go-1"].Meta)

	check(agent.EnableServiceMaintenance("go-1", "test"))
	await(client, 0)
	check(agent.DisableServiceMaintenance("go-1"))
	await(client, 1)
	check(agent.FailTTL("service:go-1", "broken"))
	await(client, 0)
	status, _, err := agent.AgentHealthServiceByID("go-1")
	check(err)
	fmt.Println(status)
	check(agent.PassTTL("service:go-1", ""))
	await(client, 1)
	check(agent.ServiceDeregister("go-1"))
	await(client, 0)
	fmt.Println("done")
}
