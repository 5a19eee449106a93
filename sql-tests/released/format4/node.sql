-- Filled node.tar.gz: `cortexdb node --name a`, initialized with `--replicas 1 --shards 2`.
create table kept (id int primary key) with (shard_by = 'hash(id)');
create table dropped (id int primary key) with (shard_by = 'hash(id)');
insert into dropped select generate_series(1, 100);
set cortex.undrop_retention = '10min';
drop table dropped;
insert into kept select generate_series(1, 100);
