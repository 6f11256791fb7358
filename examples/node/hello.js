// Writes a key and reads it back.
const { readFileSync } = require('node:fs');
const { isIP } = require('node:net');
const { setTimeout: sleep } = require('node:timers/promises');
const tls = require('node:tls');
const { Etcd3 } = require('etcd3');

// grpc-js 1.14 passes an IP address as the TLS server name, which Node 26 refuses.
// Without a name, Node verifies the certificate against the address.
const { connect } = tls;
tls.connect = (first, ...rest) => connect(isIP(first?.servername) ? { ...first, servername: undefined } : first, ...rest);

const { env } = process;
const [username, password] = (env.ETCDCTL_USER ?? '').split(/:(.*)/s);
const client = new Etcd3({
  hosts: (env.ETCDCTL_ENDPOINTS ?? 'http://127.0.0.1:2379').split(','),
  credentials: env.ETCDCTL_CACERT && {
    rootCertificate: readFileSync(env.ETCDCTL_CACERT),
    certChain: env.ETCDCTL_CERT && readFileSync(env.ETCDCTL_CERT),
    privateKey: env.ETCDCTL_KEY && readFileSync(env.ETCDCTL_KEY),
  },
  auth: username ? { username, password: env.ETCDCTL_PASSWORD ?? password } : undefined,
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 2000 }),
});

async function greet() {
  // Both calls are safe to repeat.
  for (let attempt = 1; ; attempt++) {
    try {
      await client.put('/app/greeting').value('hello');
      return await client.get('/app/greeting').string();
    } catch (error) {
      if (attempt === 10) throw error;
      await sleep(Math.min(50 * 2 ** attempt, 2000));
    }
  }
}

greet().then(console.log).finally(() => client.close());
