CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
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
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 63, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 0, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 1, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 2, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 3, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 4, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 5, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 6, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 7, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 8, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 9, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 10, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 11, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 12, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 13, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 14, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 15, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 16, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 17, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 18, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 19, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 20, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 21, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 22, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 23, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 24, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 25, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 26, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 27, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 28, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 29, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 30, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 31, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 32, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 33, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 34, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 35, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 36, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 37, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 38, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 39, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 40, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 41, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 42, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 43, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 44, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 45, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 46, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 47, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 48, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 49, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 50, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 51, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 52, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 53, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 54, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 55, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 56, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 57, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 58, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 59, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 60, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 61, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 62, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 63, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6c6564676572', 63, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a33666134316337303039656132383635396435633737353335323033633931343763326539616264303230373762363931623266653963656466323038373865', 0, x'6f6e5f6661696c6f7665720a697473206461746162617365206d61792068617665206c6f737420636f6d6d6974733b20726570616972207769746820607265636f6e63696c6560206265666f726520796f7520726573756d650a696e626f783a62696c6c696e67', 1735732800123456);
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
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383762303465353839363166', x'696e626f783a62696c6c696e67', 1, 63, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"stored\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8073746f726564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d383762303465353839363166', x'696e626f783a6c6564676572', 2, 63, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"stored\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8073746f726564');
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
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'', x'5448495320534552564552', NULL, 1735732800123456);
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'62696c6c696e67', x'5448495320534552564552', x'464f524d455220534552564552', 1735732800123456);
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'6c6564676572', x'5448495320534552564552', NULL, 1735732800123456);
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
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'0fd662aca3fe42fbde8c2681640a4dda363daddf0ca3ff1851241b8d9d191b3b', 'postroom-probe-3759fade09dc8ef55f2b', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'1cb41c4ec49da36f4a03c0fe66f71c2104f23a2bdbc1c6517826f8af5b26bfa4', 'postroom-probe-94239f7e4a0679cae2d4', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'e3ee8238ee79a05f4b69f68ae3340b195c1eaa7e776d25c141029430b3170f0a', 'postroom-probe-cd183bc1788f18359b0a', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6c6564676572', x'49d52eb26b023aff23cdcf91cbff6a0fc1798614827e7e1149de015518e3dd9f', 'postroom-probe-d8c1a002d033e3c6d47f', 0, 1, 1735732800123456);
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
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6139363338386635', 1735732800123456, 2, '{\"name\":\"host-15362-a96388f5\",\"consumer\":\"billing\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.5,\"seen_at\":0.0,\"valid_seconds\":41.5,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"<lambda>\",\"since\":0.509,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6638356465643865', 1735732800123456, 2, '{\"name\":\"host-15362-f85ded8e\",\"consumer\":\"billing\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.623,\"seen_at\":0.0,\"valid_seconds\":40.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"<lambda>\",\"since\":0.623,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6663383131316637', 1735732800123456, 2, '{\"name\":\"host-15362-fc8111f7\",\"consumer\":\"ledger\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.416,\"seen_at\":0.0,\"valid_seconds\":38.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"<lambda>\",\"since\":0.424,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
