-- What format 4 adds, and the tables that every folder has. answers.slt reads it back.
create function allowed(x int) returns bool immutable language sql return x < 100;
create function twice(x int) returns int immutable language sql as 'select x * 2';
create table home_t (id int primary key check (allowed(id)), doubled int generated always as (twice(id)) stored);
insert into home_t select generate_series(1, 20);
create table hashed (tenant int, id int, primary key (tenant, id)) with (shard_by = 'hash(tenant)');
insert into hashed select i % 7, i from generate_series(1, 200) i;
create index hashed_twice on hashed (twice(id)) with (fillfactor = 80);
create index hashed_id on hashed using hash (id);
create table ranged (n int primary key) with (shard_by = 'range(n)', split_at = '10,20');
insert into ranged select generate_series(1, 30);
create table refs (code text primary key) with (shard_by = 'reference');
insert into refs values ('a'), ('b');
create table child (parent int references home_t);
insert into child values (1);
create extension vector;
create table items (id int primary key, e vector(2));
insert into items values (1, '[1,2]');
PUT "user:1" {"name": "Ann"};
create function total() returns bigint language sql return (select sum(twice(id)) from home_t);
create database limited connection limit 3;
create database closed allow_connections false;
create role worker;
alter role worker in database limited set statement_timeout = '77s';
-- A staged transaction with large values, in a table whose row keys omit the slot.
create table large (tenant int, id int, n int, body text, primary key (tenant, id)) with (shard_by = 'hash(tenant)');
insert into large select 1, i, 0, repeat(i::text, 1000000) from generate_series(1, 9) i;
update large set n = id where id > 4;
