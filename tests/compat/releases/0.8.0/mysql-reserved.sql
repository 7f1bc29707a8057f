CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=7 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735747200123456, 'Zoë', 'prune', 'sent before 2025-01-01T12:30:00.123456+00:00, inbox before 2025-01-01T13:30:00.123456+00:00 {\"sent_before\":\"2025-01-01T12:30:00.123456+00:00\",\"inbox_before\":{\"\":\"2025-01-01T13:30:00.123456+00:00\"},\"archived\":false}', 3);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735747200123456, 'Zoë', 'prune', 'inbox of billing before 2025-01-01T14:30:00.123456+00:00 {\"sent_before\":null,\"inbox_before\":{\"billing\":\"2025-01-01T14:30:00.123456+00:00\"},\"archived\":false}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (3, 1735747200123456, 'Zoë', 'pause', '{\"route\": \"default\", \"reason\": \"größere Wartung\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (4, 1735747200123456, 'Zoë', 'pause', '{\"route\": \"inbox:billing\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (5, 1735747200123456, 'Zoë', 'pause', '{\"route\": \"inbox:ledger\", \"reason\": \"kurz\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (6, 1735747200123456, 'Zoë', 'resume', '{\"route\": \"inbox:ledger\", \"reason\": \"fertig\"}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `failed_at` bigint NOT NULL,
  `attempt` int DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) COLLATE utf8mb4_bin NOT NULL,
  `error` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_failure (`number`, `failed_at`, `attempt`, `message_key`, `route`, `outcome`, `error`) values (1, 1735747200123456, NULL, x'e2e786d179c22293acd375d8ff800c5b9b2468e5a41f442a9aeb3e3b1aa38c06', x'696e626f783a62696c6c696e67', 'note', 'HTTP 200 from Zürich');
insert into postroom_failure (`number`, `failed_at`, `attempt`, `message_key`, `route`, `outcome`, `error`) values (2, 946684800000000, NULL, x'5f522d90deb3c3245360fcc7b171dc12c348e42184746eb7f0b60e7d4ef74d0e', x'696e626f783a6c6564676572', 'retry', '[\"0123abcd\", 1735747200.123456, \"die B\\u00f6rse ist zu\", 42.5]');
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'c3d28474b7af16865c6ae3769cb2a98b46d9fb72d80840dcc63ad0242daf21de', x'6c6564676572', '019421bc-aa7b-7000-8000-16ff27a54c98', 1735740000123456, 6480448606020177514);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', x'62696c6c696e67', '019421bc-aa7b-7000-8000-4e724e52bbea', 1735743600123456, 8727349116331859502);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', x'6c6564676572', '019421bc-aa7b-7000-8000-4e724e52bbea', 1735743600123456, 7997551917681331055);
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 0, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 1, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 2, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 3, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 4, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 5, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 6, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 7, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 8, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 9, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 10, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 11, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 12, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 13, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 14, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 15, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 16, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 17, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 18, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 19, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 20, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 21, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 22, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 23, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 24, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 25, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 26, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 27, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 28, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 29, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 30, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 31, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 32, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 33, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 34, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 35, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 36, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 37, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 38, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 39, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 40, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 41, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 42, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 43, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 44, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 45, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 46, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 47, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 48, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 49, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 50, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 51, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 52, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 53, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 54, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 55, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 56, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 57, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 58, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 59, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 60, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 61, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 62, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 63, NULL, 10);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 0, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 1, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 2, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 3, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 4, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 5, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 6, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 7, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 8, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 9, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 10, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 11, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 12, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 13, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 14, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 15, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 16, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 17, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 18, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 19, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 20, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 21, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 22, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 23, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 24, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 25, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 26, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 27, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 28, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 29, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 30, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 31, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 32, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 33, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 34, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 35, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 36, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 37, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 38, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 39, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 40, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 41, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 42, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 43, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 44, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 45, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 46, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 47, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 48, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 49, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 50, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 51, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 52, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 53, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 54, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 55, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 56, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 57, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 58, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 59, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 60, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 61, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 62, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'6d61696c', 63, x'6d61696c6572', 1);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a33376138656563316365313936383764313332666532393035316463613632396431363465326334393538626131343164356634313333613333663036383866', 0, x'5a6fc3ab0a6772c3b6c39f6572652057617274756e670a64656661756c74', 1735747200123456);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a33666134316337303039656132383635396435633737353335323033633931343763326539616264303230373762363931623266653963656466323038373865', 0, x'5a6fc3ab0a0a696e626f783a62696c6c696e67', 1735747200123456);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a63383733383465343665633534323465613233366330346637636634653463383362303064383035396565303035626234656130343435363064623731373164', 0, NULL, 1735747200123456);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint NOT NULL AUTO_INCREMENT,
  `lane` tinyint NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') COLLATE utf8mb4_bin NOT NULL DEFAULT 'ready',
  `blocks` tinyint NOT NULL DEFAULT '0',
  `attempts` int NOT NULL DEFAULT '0',
  `version` bigint DEFAULT NULL,
  `due_at` bigint DEFAULT NULL,
  `deliver_at` bigint DEFAULT NULL,
  `expires_at` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL DEFAULT (timestampdiff(MICROSECOND,_utf8mb4'1970-01-01',utc_timestamp(6))),
  `settled_at` bigint NOT NULL DEFAULT '0',
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext COLLATE utf8mb4_bin NOT NULL,
  `topic` longtext COLLATE utf8mb4_bin NOT NULL,
  `content_type` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'application/json'),
  `error` longtext COLLATE utf8mb4_bin,
  `headers` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'{}'),
  `payload` longblob NOT NULL,
  `size` bigint GENERATED ALWAYS AS (length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') COLLATE utf8mb4_bin GENERATED ALWAYS AS ((case when (`key` is null) then _utf8mb4'none' when (`blocks` = 1) then _utf8mb4'blocking' when (left(`route`,6) <> _binary'inbox:') then _utf8mb4'none' when (`state` = _utf8mb4'ready') then _utf8mb4'stored' when (`state` = _utf8mb4'waiting') then _utf8mb4'early' else _utf8mb4'none' end)) STORED,
  `unblock_at` bigint GENERATED ALWAYS AS ((case when (`state` <> _utf8mb4'dead') then NULL when ((`blocks` = 1) and (`expires_at` is not null)) then `expires_at` else 9223372036854775807 end)) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `postroom_outbox_chk_1` CHECK (((`lane` between 0 and 63) and (`blocks` in (0,1)) and (length(`id`) > 0))),
  CONSTRAINT `postroom_outbox_chk_2` CHECK (((`due_at` is not null) = (`state` in (_utf8mb4'scheduled',_utf8mb4'waiting')))),
  CONSTRAINT `postroom_outbox_chk_3` CHECK (((`settled_at` <> 0) = (`state` in (_utf8mb4'sent',_utf8mb4'dead'))))
) ENGINE=InnoDB AUTO_INCREMENT=8 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d313666663237613534633938', x'64656661756c74', 3, 28, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735740000123456, 1735740000123456, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"forgotten-by-billing\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff80666f72676f7474656e2d62792d62696c6c696e67');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d326363323362636130656638', x'64656661756c74', 6, 4, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735747200123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"behind-the-route\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff80626568696e642d7468652d726f757465');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d336331613234383730366439', x'64656661756c74', 2, 28, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735736400123456, 1735736400123456, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"forgotten-by-all\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff80666f72676f7474656e2d62792d616c6c');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d346537323465353262626561', x'64656661756c74', 4, 12, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735743600123456, 1735743600123456, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"handled\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8068616e646c6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d373666373565363132396665', x'64656661756c74', 5, 41, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735747200123456, 1735747200123456, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"lost\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806c6f7374');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383963666139326364353734', x'696e626f783a62696c6c696e67', 7, 0, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735747200123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"behind-the-consumer\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff80626568696e642d7468652d636f6e73756d6572');
CREATE TABLE `postroom_position` (
  `seq` bigint NOT NULL,
  `first_seq` bigint NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint NOT NULL,
  `lease` bigint NOT NULL,
  `suspected_at` bigint DEFAULT NULL,
  `routes` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'6d61696c6572', 1735747200123456, 3600000000, NULL, '{\"mail\": 1}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint DEFAULT NULL,
  `next_tick` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL,
  `covered_until` bigint NOT NULL,
  `revision` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_schema` (
  `version` int NOT NULL,
  `name` varchar(255) COLLATE utf8mb4_bin NOT NULL,
  `applied_at` bigint NOT NULL,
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
  `since` bigint NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `attempt` int NOT NULL,
  `count` int NOT NULL,
  `started_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text COLLATE utf8mb4_bin NOT NULL,
  `version` bigint DEFAULT NULL,
  `gapless` tinyint NOT NULL,
  `changed_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'', x'0c95c7ece1ce1a9750275ef1c6d7ad6b278f70d66592207783ffe7d58474cc01', 'billing', 7776000000000, 1, 1735747200123456);
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'', x'1fde35425780fe0605df9089a9671774743cc76dcadcc8d38247029ee63afa0e', '\\x00rate:billing', 1735747200123456, 1, 1735747200123456);
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
