// Searches that the manual must answer, each with the pages of which one must be in the top three.
// A search below a URL consists of the key words of that public thread's title, chosen by a model.
// The others are worded by a model, and have no source. If a search fails, improve the manual.

export const QUESTIONS = {
  'forgot root password': ['security', 'troubleshooting'],
  'list all keys': ['keys'],
  'add node': ['clusters', 'install'],
  'cluster-health': ['status', 'two-machines', 'http-api'],
  'yum install': ['install', 'two-machines'],
  '服务发现': ['two-machines.zh-CN'],
  'ETCD_LISTEN_CLIENT_URLS': ['configuration'],
  'connection refused': ['troubleshooting'],

  'database space exceeded': ['capacity-planning', 'troubleshooting'],
  'cluster ID mismatch': ['troubleshooting'],
  'context deadline exceeded': ['troubleshooting'],
  'delete all keys': ['keys'],
  'change IP address': ['clusters'],
  'renew expired certificate': ['certificates'],
  'high memory usage': ['capacity-planning', 'troubleshooting'],
  'lost quorum': ['disaster-recovery'],
  'run in docker': ['install'],
  'restore snapshot': ['disaster-recovery', 'backup'],

  // https://github.com/etcd-io/etcd/issues/9417
  'which node is leader': ['status', 'clusters'],
  // https://github.com/etcd-io/etcd/issues/6318
  'put with ttl': ['concepts', 'keys', 'registration'],
  // https://github.com/etcd-io/etcd/issues/13921
  'history versions of a key': ['key-history'],
  // https://github.com/etcd-io/etcd/issues/2780
  'member has already been bootstrapped': ['troubleshooting'],
  // https://github.com/etcd-io/etcd/issues/9925
  'value size limit': ['troubleshooting', 'keys'],
  // https://github.com/etcd-io/etcd/issues/9958
  'web ui': ['console'],
  // https://github.com/etcd-io/etcd/issues/10868
  'too many wal files': ['capacity-planning'],
  // https://github.com/etcd-io/etcd/issues/7936
  'redirect log to file': ['monitoring', 'configuration'],
  // https://github.com/etcd-io/etcd/issues/7912
  'certificate signed by unknown authority': ['troubleshooting'],
  // https://github.com/rancher/rancher/issues/30352
  'cluster at two locations': ['deployment'],
};
