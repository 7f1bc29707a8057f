CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735732801123456, 'Zoë', 'discard', '{\"ids\": [\"019421bc-aa7b-7000-8000-1fcc4b37141c\"]}', 2);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735732801123456, 'Zoë', 'replay', '{\"states\": [\"sent\"], \"ids\": [\"019421bc-aa7b-7000-8000-ae94da4c1a6f\"], \"route\": \"default\", \"positions_kept\": true}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `failed_at` bigint(20) NOT NULL,
  `attempt` int(11) DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) NOT NULL,
  `error` longtext NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_failure (`number`, `failed_at`, `attempt`, `message_key`, `route`, `outcome`, `error`) values (1, 1735732801123456, 1, x'234154d65084a7131a96a58eb5c4bfd1ae362f1a2bcfcc37bfa31ec69b7b60f0', x'64656661756c74', 'retry', 'später');
insert into postroom_failure (`number`, `failed_at`, `attempt`, `message_key`, `route`, `outcome`, `error`) values (2, 1735732801123456, NULL, x'234154d65084a7131a96a58eb5c4bfd1ae362f1a2bcfcc37bfa31ec69b7b60f0', x'696e626f783a62696c6c696e67', 'dead', 'ungültig');
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text NOT NULL,
  `handled_at` bigint(20) NOT NULL,
  `nonce` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'678e63e1a20fd2823e20c5d64e5d7ee9dc5387cc33ea2b1f5663901bd35da158', x'62696c6c696e67', 'fremd-ü', 1735732801123456, 6760345567436427615);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'6f9673d120a25782d92221930109f1ab9770be25aa5e754f2d18c51f71d717bd', x'62696c6c696e67', '019421bc-aa7b-7000-8000-1fcc4b37141c', 1735732801123456, 0);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'74fcb1a8402741777018e57b01c7cf8b0910932d94f48e7e98d20aa829948276', x'6c6564676572', '019421bc-aa7b-7000-8000-12ddae32c9fd', 1735732801123456, 2498653637511147967);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'8d6da623402b7d4431dcb06f6e8cd15dcf740e0ee118c14c8f9faf7123cdbaf3', x'62696c6c696e67', '019421bc-aa7b-7000-8000-7afbb3347fb7', 1735732800123456, 1173271186221742077);
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint(4) NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 0, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 1, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 2, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 3, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 4, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 5, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 6, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 7, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 8, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 9, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 10, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 11, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 12, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 13, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 14, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 15, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 16, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 17, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 18, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 19, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 20, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 21, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 22, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 23, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 24, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 25, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 26, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 27, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 28, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 29, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 30, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 31, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 32, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 33, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 34, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 35, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 36, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 37, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 38, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 39, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 40, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 41, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 42, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 43, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 44, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 45, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 46, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 47, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 48, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 49, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 50, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 51, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 52, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 53, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 54, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 55, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 56, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 57, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 58, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 59, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 60, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 61, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 62, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 63, x'6b696c6c6564', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 63, NULL, 2);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint(20) NOT NULL AUTO_INCREMENT,
  `lane` tinyint(4) NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') NOT NULL DEFAULT 'ready',
  `blocks` tinyint(4) NOT NULL DEFAULT 0,
  `attempts` int(11) NOT NULL DEFAULT 0,
  `version` bigint(20) DEFAULT NULL,
  `due_at` bigint(20) DEFAULT NULL,
  `deliver_at` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL DEFAULT timestampdiff(MICROSECOND,'1970-01-01',utc_timestamp(6)),
  `settled_at` bigint(20) NOT NULL DEFAULT 0,
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext NOT NULL,
  `topic` longtext NOT NULL,
  `content_type` longtext NOT NULL DEFAULT 'application/json',
  `error` longtext DEFAULT NULL,
  `headers` longtext NOT NULL DEFAULT '{}',
  `payload` longblob NOT NULL,
  `size` bigint(20) GENERATED ALWAYS AS (octet_length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') GENERATED ALWAYS AS (case when `key` is null then 'none' when `blocks` = 1 then 'blocking' when left(`route`,6) <> _binary'inbox:' then 'none' when `state` = 'ready' then 'stored' when `state` = 'waiting' then 'early' else 'none' end) STORED,
  `unblock_at` bigint(20) GENERATED ALWAYS AS (case when `state` <> 'dead' then NULL when `blocks` = 1 and `expires_at` is not null then `expires_at` else 9223372036854775807 end) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `CONSTRAINT_1` CHECK (`lane` between 0 and 63 and `blocks` in (0,1) and octet_length(`id`) > 0),
  CONSTRAINT `CONSTRAINT_2` CHECK (`due_at` is not null = `state` in ('scheduled','waiting')),
  CONSTRAINT `CONSTRAINT_3` CHECK (`settled_at` <> 0 = `state` in ('sent','dead'))
) ENGINE=InnoDB AUTO_INCREMENT=28 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d303365343065303139383231', x'64656661756c74', 3, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-2\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d32');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d303365343065303139383231', x'696e626f783a62696c6c696e67', 16, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-2\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d32');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d303834346238653464363036', x'64656661756c74', 4, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-3\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d33');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d303834346238653464363036', x'696e626f783a62696c6c696e67', 17, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-3\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d33');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d323861336135653831643165', x'64656661756c74', 10, 59, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', 'ungültig', '{\"name\":\"dead\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8064656164');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d323861336135653831643165', x'696e626f783a62696c6c696e67', 23, 59, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', 'ungültig', '{\"name\":\"dead\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8064656164');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d353335653331643437343336', x'64656661756c74', 9, 26, 'held', 1, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'd0bad0bbd18ed187', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"held-by-parked\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8068656c642d62792d7061726b6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d353335653331643437343336', x'696e626f783a62696c6c696e67', 22, 26, 'held', 1, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'd0bad0bbd18ed187', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"held-by-parked\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8068656c642d62792d7061726b6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d366165663736633663623335', x'64656661756c74', 13, 39, 'scheduled', 0, 0, 1099511627776, 1735736400123456, 1735736400123456, 1739332800123456, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"scheduled\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807363686564756c6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d376166626233333437666237', x'64656661756c74', 1, 59, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"sent\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8073656e74');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d376166626233333437666237', x'696e626f783a62696c6c696e67', 14, 59, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"sent\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8073656e74');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383063666133653766323864', x'64656661756c74', 6, 58, 'waiting', 1, 1, NULL, 1735736401123456, NULL, NULL, 1735732800123456, 0, x'69742773', 'shop.order-placed', 'orders', 'application/x-order', 'später', '{\"name\":\"waiting\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8077616974696e67');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383063666133653766323864', x'696e626f783a62696c6c696e67', 19, 58, 'waiting', 1, 1, NULL, 1735736401123456, NULL, NULL, 1735732800123456, 0, x'69742773', 'shop.order-placed', 'orders', 'application/x-order', 'später', '{\"name\":\"waiting\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8077616974696e67');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383962663664656134613831', x'64656661756c74', 5, 55, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"keyless\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806b65796c657373');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383962663664656134613831', x'696e626f783a62696c6c696e67', 18, 55, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"keyless\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806b65796c657373');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d393564323664336231393732', x'64656661756c74', 7, 58, 'held', 1, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'69742773', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"held-by-waiting\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8068656c642d62792d77616974696e67');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d393564323664336231393732', x'696e626f783a62696c6c696e67', 20, 58, 'held', 1, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'69742773', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"held-by-waiting\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8068656c642d62792d77616974696e67');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d616539346461346331613666', x'64656661756c74', 26, 3, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', '[postroom-replay]', '{\"name\":\"replayed\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807265706c61796564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d616539346461346331613666', x'696e626f783a62696c6c696e67', 25, 3, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"replayed\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807265706c61796564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d626265376433643265333238', x'64656661756c74', 8, 26, 'dead', 1, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'd0bad0bbd18ed187', 'shop.order-placed', 'orders', 'application/x-order', 'zu groß', '{\"name\":\"parked\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807061726b6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d626265376433643265333238', x'696e626f783a62696c6c696e67', 21, 26, 'dead', 1, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732801123456, x'd0bad0bbd18ed187', 'shop.order-placed', 'orders', 'application/x-order', 'zu groß', '{\"name\":\"parked\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807061726b6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d663136666237353061653938', x'696e626f783a6c6564676572', 27, 62, 'waiting', 0, 0, 3, 1735732801373456, NULL, NULL, 1735732801123456, 0, x'5ac3bc72696368', 'shop.order-placed', 'orders', 'application/x-order', 'waits for version 2 of Zürich', '{\"name\":\"version-3\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8076657273696f6e2d33');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d666438303766326336653335', x'64656661756c74', 2, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-1\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d31');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d666438303766326336653335', x'696e626f783a62696c6c696e67', 15, 29, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e696872df09f93a6', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"ready-1\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8072656164792d31');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `suspected_at` bigint(20) DEFAULT NULL,
  `routes` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'6b696c6c6564', 1735732801123456, 60000000, NULL, '{\"default\": 1}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint(20) DEFAULT NULL,
  `next_tick` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL,
  `covered_until` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_schema` (
  `version` int(11) NOT NULL,
  `name` varchar(255) NOT NULL,
  `applied_at` bigint(20) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_schema (`version`, `name`, `applied_at`) values (-5, '0005_workers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-4, '0004_unique_and_schedules', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-3, '0003_servers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-2, '0002_positions', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (1, '0001_first_tables', 1735732800123456);
CREATE TABLE `postroom_server` (
  `consumer` varbinary(255) NOT NULL,
  `server` varbinary(512) NOT NULL,
  `previous` varbinary(512) DEFAULT NULL,
  `since` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text NOT NULL,
  `attempt` int(11) NOT NULL,
  `count` int(11) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'3354a0731c610c5cb34ed9ada88cda88f7fe7ee0be5eb1c90962a35734e8c988', 'postroom-probe-72087d788f553fa0e700', 0, 1, 1735732801123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'bcd06ac9cb55ae24fbff04418df9fb38bdd5bb6615390dd309aadd874cff48b0', 'crashing', 1, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'eeff7239e014238e1059e9d75a40f9ea38ca00c392c69a4e5a4870c17e2f2be2', 'postroom-probe-844122d98d6993ffdcfc', 1, 1, 1735732801123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6c6564676572', x'264d34ea62b0b3aacbe1a7813bbcaea8f9c7bd655ccd794d549922924c5c43b7', 'postroom-probe-648fa542dbbc0f5e3fe6', 0, 1, 1735732801123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6c6564676572', x'c25be6e9da009c9c9d46283c669af2f0046b84a05c15ff06e03ef1ea113b5fb0', 'postroom-probe-6370cd6d65e3be530aa3', 2, 1, 1735732801123456);
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `gapless` tinyint(4) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'6c6564676572', x'4251685e06cab635578c72b1f5f221e9840a05ac4d8f2404be4177aa87f9907d', 'Zürich', 1, 1, 1735732801123456);
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `heartbeats` bigint(20) NOT NULL,
  `report` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
