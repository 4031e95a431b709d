-- Extends the database from mariadb.sh with tables that Dovecot and webmail write to on both servers.
use mail;
alter table users add last_seen int;
create table quota (name varchar(99) primary key, bytes int);
create table last_login (name varchar(99) primary key, time int);
insert into quota values ('anna@example.org', 100);
update users set password = 'only-on-mbx1' where name = 'carl@example.org';

create database roundcube;
use roundcube;
create table session (id varchar(99) primary key);
create table contacts (id int auto_increment primary key, name text);
insert into session values ('expired');
